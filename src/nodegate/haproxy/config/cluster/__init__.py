"""Several gateways that act as one: the peers port, forwarding a client to its home gateway, and the exchange of tips."""
