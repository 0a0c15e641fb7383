"""nodegate: one address in front of a fleet of full nodes that keeps itself healthy and safe.

docs/architecture.md has the main loop and every package.
"""

__version__ = "0.3.0"
