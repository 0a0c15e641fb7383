"""The requests that fetch block hashes from a node, so that the nodes of a pool can be compared. Pure.

The adapters' `blocks` methods use them, and `nodegate.health.consensus` compares the results. Data that a node
does not return is left out, because an error does not show that the node's data is wrong.
"""
