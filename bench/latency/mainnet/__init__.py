"""Mainnet-sized workloads through nodegate with its defaults, plain HAProxy and nginx, in front of the same three nodes."""
