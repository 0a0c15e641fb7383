"""Formats, patterns, spelling and redaction. Pure."""
