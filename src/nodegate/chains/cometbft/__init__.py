"""Kind `cometbft`: the RPC of Cosmos chains. `cometbft.toml` is a kind file, so it needs no adapter."""
