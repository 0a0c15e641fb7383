"""Converts a snapshot of the daemon's state to the JSON documents that the command line, the admin API and the metrics
share. Pure."""
