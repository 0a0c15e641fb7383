"""Finds what a node's result lacks, and completes it where further calls can."""
