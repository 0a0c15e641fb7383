"""Where nodes come from and how they are reached: their records, the registry, service discovery and probes."""
