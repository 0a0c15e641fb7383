"""Several gateways that act as one: the peers port, and forwarding a client to its home gateway."""
