"""Checks that third parties' nodes return correct data, and suspends those that do not. See docs/concepts/trust.md."""
