"""The running gateway: the daemon, clustering, and the wiring that connects them."""
