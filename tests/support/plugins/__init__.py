"""Plug-ins that select, order and report the tests."""
