"""HAProxy's rules and Lua for retries: when a node's response is discarded, and where the next attempt goes. Start with
`failover`."""
