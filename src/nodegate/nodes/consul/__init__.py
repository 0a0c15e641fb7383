"""Consul's catalogue of services, kept current and protected against sudden losses."""
