"""The requests with which the nodes of a pool are compared. Pure; see `nodegate.core.health.consensus`.

Each check is a conversation with one node, like `nodegate.common.ports.BlockReader.blocks`, which the adapters implement
with these. Whatever a node does not return is left out of the result: errors are no evidence here."""
