"""WebSockets, subscriptions and filters, which belong to the gateway and so survive a node."""
