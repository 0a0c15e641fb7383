"""The backends of pools: servers, load balancing, retries, timeouts and error responses."""
