"""How many nodes, subscribers and keys can a gateway serve?"""
