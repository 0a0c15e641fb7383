"""WebSockets, subscriptions and filters. The relay implements EVM subscriptions and filters itself, so that they
survive the failure of a node.

The client's side:

- `connection` is a client's WebSocket, and `channel` is its flow control.
- `admission` closes the connections that HAProxy would now refuse.
- `calls` serves eth_subscribe and the filter methods. `filters` stores the filters.

The nodes' side, once per pool:

- `follower` polls the nodes for new blocks, and listens to one of them through `node_socket`.
- `sources` chooses the nodes to ask. `chain` derives new blocks and reorgs from their heads.
- `block_logs` fetches a block's logs, and checks with `evidence` that they are complete.
- `log_index` makes the same check node by node, so that eth_getLogs can be routed.
- `feed` delivers each notification to the subscribers of its topic (`topics`).

The subscriptions of CometBFT (`queries`) and of kind files (`declared`) need no follower. A node serves them itself,
and they end with that node (`relayed`)."""
