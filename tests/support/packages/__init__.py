"""Installs nodegate and third-party programs for tests."""
