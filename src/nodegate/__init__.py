"""nodegate: a load balancer and API firewall for blockchain nodes.

docs/architecture.md describes the main loop and every package.
"""

__version__ = "0.7.0"
