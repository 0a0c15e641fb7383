"""Consul as a key-value store."""
