"""The bottom layer: data model, interfaces, settings, errors and file access."""
