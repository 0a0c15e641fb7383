"""The replicated registry, of which every gateway has a full copy.

The module `keys` stores this gateway's copy, merges other gateways' changes into it, and reads the nodes from it.
`nodegate.gateway.cluster.replication` exchanges the changes between gateways.
"""
