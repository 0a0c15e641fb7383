"""HAProxy's configuration language: sections, conditions and variables."""
