"""Plumbing that knows nothing of nodes or gateways: files, documents, the network, processes and text."""
