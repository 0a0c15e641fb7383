"""A simulated IRI node, and the ledger of legacy IOTA."""
