"""Parsers for hand-written node lists and those of other tools. Pure."""
