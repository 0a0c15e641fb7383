"""The running gateway: the daemon, clustering, the remote firewall, and the wiring that connects them."""
