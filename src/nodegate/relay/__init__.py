"""What HAProxy cannot do itself, in a process of its own beside it (`server`). nodegate starts it (`process`) and reads what it has to
tell (`monitor`).

Clients hear what is new. A *connection* is a client's WebSocket; `admission` ends those that HAProxy would refuse now. A *feed* tells
what is new in a pool: blocks, their logs, waiting transactions. A *subscription* is a connection's wish to hear of one *topic* of a
feed; a *filter* is the same for clients that come and ask. `calls` answers eth_subscribe and its like. The *follower* reads a feed's
news from the nodes: it asks (`reads`), and listens (`nodesocket`). What belongs to the *chain* is worked out from that.

Requests that HAProxy cannot send to a node as they are come to `large_bodies`, which judges them and says where they go on:

- `forwarding`: a long body, to one node
- `batches`: in groups that nodes take
- `block_ranges`: eth_getLogs and its like, in parts where nodes refuse the whole
- `broadcasts`: a transaction, to several nodes at once
- `iri_transactions`: lists of which one node may not have all

`sender` asks in the client's name, and again when a node fails. `responses` makes sure that each call gets exactly one response, with
the help of `scanner`. `channel` is the flow control of a WebSocket. All that they hold counts against `nodegate.relay.memory`.
"""
