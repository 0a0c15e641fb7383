"""The EVM workload: a simulated chain whose every response reveals the block that it came from.

| Module | Purpose |
|---|---|
| `transactions` | accounts and signed transactions; pure |
| `chain` | blocks, logs and state, and their JSON; pure |
| `node` | one node's view of the chain, its RPC methods and its faults; pure |
| `server` | a node's HTTP and WebSocket server |
| `network` | produces blocks, and propagates them and transactions to the nodes |
| `faults` | the faults that a schedule can choose from |
| `transport` | a JSON-RPC client that records its calls |
| `clients` | wallets, backends, indexers, subscribers and senders |
| `interpret` | converts recorded calls to operations, and finds wrong results; pure |
| `streams` | checks log subscriptions and filters; pure |
| `heads` | checks `newHeads` subscriptions and block filters; pure |
"""
