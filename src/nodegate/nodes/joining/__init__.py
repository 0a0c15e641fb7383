"""How a gateway offers itself to somebody else's pool."""
