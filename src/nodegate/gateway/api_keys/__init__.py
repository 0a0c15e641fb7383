"""Stored API keys and their usage. The module `store` keeps the keys, `usage` counts their calls, and `shared_usage`
shares those counts with the cluster. `service` connects them."""
