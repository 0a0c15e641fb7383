"""The head cache: its rules, and the generations that end its entries."""
