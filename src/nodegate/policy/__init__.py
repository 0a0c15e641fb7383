"""Firewall policies: which requests clients may send and what they cost, with validation, diffs and a compiler."""
