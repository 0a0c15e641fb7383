"""What an indexer's reads of finalized data cost, with and without the persistent cache."""
