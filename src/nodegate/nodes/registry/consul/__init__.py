"""The Consul registry: node records in the key-value store, and services in the catalogue."""
