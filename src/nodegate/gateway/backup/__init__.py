"""Backups of the state directory: their archive, and the restrictions that outlast a restore."""
