"""Finds out whether third parties' nodes tell the truth, and suspends those that do not. See docs/concepts/trust.md."""
