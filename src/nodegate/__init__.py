"""nodegate: a load balancer and API firewall for blockchain nodes.

docs/architecture.md follows a request, and describes the main loop and the layers.
"""

__version__ = "0.10.0"
