"""The replicated registry, of which every gateway has a full copy. `keys` has the local copy, the merge rule and the
nodes; `nodegate.gateway.cluster.replication` exchanges changes between gateways."""
