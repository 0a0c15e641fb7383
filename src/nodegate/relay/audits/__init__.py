"""Audits: repeats a sample of third parties' real responses on other nodes. See docs/concepts/audits.md."""
