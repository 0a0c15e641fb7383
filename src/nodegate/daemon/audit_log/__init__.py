"""Writes audit log entries for changes of nodes and policies, and for CLI commands that bypass the daemon."""
