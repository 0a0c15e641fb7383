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
- `receipts` fetches and publishes a block's receipts.
- `log_index` makes the same check node by node, so that eth_getLogs can be routed.
- `feed` delivers each notification to the subscribers of its topic (`topics`).

The subscriptions of CometBFT (`queries`) and of kind files (`declared`) need no follower, because a node serves
them itself (`relayed`). `handover` moves all that a node serves to another: `splice` joins the two nodes' events, and
`silence` decides when a quiet feed is compared with another node's. CometBFT's events can also be derived from blocks
(`query_feed`)."""
