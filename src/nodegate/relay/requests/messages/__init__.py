"""Reads and writes the bodies of requests and responses, within the memory budget."""
