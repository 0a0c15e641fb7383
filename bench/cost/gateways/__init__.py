"""nodegate beside other gateways for EVM nodes: CPU, node load and memory, under load and while idle."""
