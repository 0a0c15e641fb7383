"""A simulated CometBFT node, with its WebSocket API."""
