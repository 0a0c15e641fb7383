"""When a lane discards a node's response, and where the next attempt goes. Start with `failover`."""
