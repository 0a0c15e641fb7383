"""The former place of `nodegate.nodes.registry.embedded.keys`."""
