"""`nodegate compare`: sends the same reads to a pool's nodes and through its gateway, and finds the calls for which a
client of the gateway is worse off than one of the best node."""
