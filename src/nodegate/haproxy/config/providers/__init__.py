"""Nodes at providers: request rewriting, quotas, and masking of keys in responses."""
