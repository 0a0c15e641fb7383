"""Lets several gateways work as a cluster, with the same nodes, policies and bans.

- `members`: the metadata that a gateway publishes, which its peers remember across restarts.
- `membership`: registers this gateway in Consul, and watches the other gateways there.
- `lease_membership`: tracks the gateways through Kubernetes Leases.
- `shared_probes`, `exchange`: assign each node to one gateway, which shares its probe results.
- `policies`, `bans`: pass an operator's change on one gateway to the others, through the shared store.
- `link`: requests between gateways, signed with the cluster secret.

Every gateway evaluates health independently, from the same inventory. Nothing here may remove a node or a gateway
because Consul is unreadable.
"""
