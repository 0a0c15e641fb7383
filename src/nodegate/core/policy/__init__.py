"""Firewall policies: which requests clients may send and what they cost, with validation and diffs. Pure."""
