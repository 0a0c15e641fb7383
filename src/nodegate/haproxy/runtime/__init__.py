"""The running HAProxy: starting, reloading, changing, monitoring and querying it."""
