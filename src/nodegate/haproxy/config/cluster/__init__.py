"""Rules for a cluster of gateways: the peers port, forwarding to home gateways, and the exchange of heartbeats and
newest blocks."""
