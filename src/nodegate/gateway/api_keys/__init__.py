"""Stored API keys and their usage. `service` ties together `store` (the keys), `usage` (the counts) and
`shared_usage`."""
