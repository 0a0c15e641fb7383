"""Requests that a node cannot take as they are: large bodies, split batches and block ranges, broadcasts."""
