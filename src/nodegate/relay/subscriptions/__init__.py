"""WebSockets, subscriptions and filters. They belong to the gateway, and so survive the failure of a node.

A client's WebSocket is a `connection`, with flow control in `channel`; `admission` closes those that HAProxy would now
refuse. `calls` handles eth_subscribe and the filter methods. Each pool has a `follower`, which polls and listens to its
nodes (`node_socket`), detects new blocks and reorgs (`chain`), and publishes to the `feed`'s subscribers by `topics`.
`block_logs` fetches a block's logs and checks them against `evidence`; `log_index` does so for HAProxy, node by node.
The subscriptions of CometBFT (`queries`) and of kind files (`declared`) need no follower, and end with their node (`relayed`)."""
