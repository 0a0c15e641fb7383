"""How soon does the gateway react to a failure?"""
