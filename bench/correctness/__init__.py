"""Do clients get right results?"""
