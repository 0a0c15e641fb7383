"""Several gateways on one inventory: membership, shared probes, shared policies and bans.

- **members**: a gateway's published metadata, which its peers remember across restarts.
- **membership**: registers this gateway in Consul, and watches the others there.
- **lease_membership**: the same in Kubernetes. **migration** takes over the state of replicating gateways.
- **replication**: the same without an external store. Gateways discover each other by DNS and replicate their keys.
- **shared_probes**, **exchange**: assign each node to one gateway, which shares its probe results.
- **policies**, **bans**: an operator's change on one gateway reaches the others through the shared keys.
- **link**: requests between gateways, signed with the cluster secret.

Every gateway evaluates health independently, from the same inventory. Nothing here may remove a node or a gateway
because Consul is unreadable.
"""
