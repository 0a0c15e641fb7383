"""How much CPU and memory does a request cost?"""
