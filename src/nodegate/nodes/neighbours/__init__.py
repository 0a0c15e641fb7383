"""The neighbours of IOTA nodes: API clients that list and change them, and their activity over time.

A *neighbour* (HORNET: peer) is a node with which this node exchanges transactions. A *reading* is one poll of all
neighbours, and a *track* is one neighbour's history. A neighbour is *quiet* while it delivers no new transactions
(ones that the node had not yet received), and *dead* once it has been quiet for the grace period.
"""
