"""Requests that cannot go to a node as they are: large bodies, split batches and block ranges, broadcasts."""
