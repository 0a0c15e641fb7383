"""Host tools: audit, provisioning, traffic capture, socket monitoring and IOTA neighbour management."""
