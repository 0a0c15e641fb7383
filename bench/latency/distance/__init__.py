"""A community pool whose nodes are far away, behind and pruned."""
