"""Kinds that are defined by a TOML file (docs/reference/kind-files.md). Pure."""
