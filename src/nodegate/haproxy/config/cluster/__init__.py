"""Several gateways that act as one: the peers port, forwarding clients to their homes, the daemons' standings, and tips."""
