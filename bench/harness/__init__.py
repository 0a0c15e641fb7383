"""What the benchmarks share: gateways, nodes, other proxies, load generators and the reporting of figures."""
