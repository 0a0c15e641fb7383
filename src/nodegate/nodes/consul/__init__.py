"""A client for the parts of Consul's HTTP API that nodegate uses."""
