"""The requests with which the nodes of a pool are compared. Pure; see `nodegate.core.health.consensus`.

Each check is a conversation with one node. The adapters use them to implement
`nodegate.common.ports.BlockReader.blocks`. Data that a node does not return is left out of the result, because an error
does not show that the node's data is wrong.
"""
