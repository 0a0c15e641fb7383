"""Counts the calls of API keys, stores the counts, and shares them within a cluster."""
