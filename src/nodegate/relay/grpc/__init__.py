"""gRPC calls that HAProxy cannot carry alone: gRPC-Web from browsers, and long-lived streams."""
