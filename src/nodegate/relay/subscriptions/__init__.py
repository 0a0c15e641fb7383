"""WebSockets, and what the subscriptions of all chains share.

- `connection` is a client's WebSocket, and `channel` is its flow control.
- `admission` closes the connections that HAProxy would now refuse.
- `calls` passes a subscription call to its chain's part (`nodegate.relay.parts`), or to `declared` for a kind file.
- `sources` chooses the nodes to subscribe at. `panel_socket` combines several third parties into one.
- `relayed` has the limits of subscriptions that a node serves itself. `handover` moves them to another node: `splice`
  joins the two nodes' events, and `silence` decides when a quiet feed is compared with another node's."""
