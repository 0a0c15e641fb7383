"""gRPC's calls that HAProxy cannot carry alone: those of browsers, and streams that stay open."""
