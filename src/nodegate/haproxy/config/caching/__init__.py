"""The head cache: its HAProxy rules, and the invalidation of its entries."""
