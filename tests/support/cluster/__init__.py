"""Registries, service discovery and several gateways."""
