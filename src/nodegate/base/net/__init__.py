"""Addresses, connections, listening sockets and occasional HTTP requests."""
