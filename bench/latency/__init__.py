"""How long do clients wait?"""
