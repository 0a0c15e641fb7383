"""A simulated EVM node, and a simulated RPC provider in front of it."""
