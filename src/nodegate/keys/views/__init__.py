"""The admin API's documents about API keys. Pure."""
