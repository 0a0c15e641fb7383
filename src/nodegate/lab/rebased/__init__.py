"""A simulated IOTA Rebased node: its ledger, its JSON-RPC methods and its gRPC API."""
