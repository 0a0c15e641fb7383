"""Service discovery: sources of nodes other than the registry, from nodegate.toml to Kubernetes.
`NodeSource` in `ports.py` is their interface; `examples/node-source` has a simple one."""
