"""Debian hosts, their networks, and recordings of both."""
