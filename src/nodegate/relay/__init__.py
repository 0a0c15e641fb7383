"""The relay: a third process, beside HAProxy and the daemon, for the traffic that HAProxy cannot handle alone.

HAProxy passes such requests to it on a UNIX socket. The relay reaches nodes only through HAProxy, so limits, routing
and the access log still apply. Like HAProxy, it outlives the daemon.

- `server`: the HTTP server, which routes each request to one of the next three. Start reading here.
- `requests`: large bodies, split batches and block ranges, broadcasts. Start at `dispatch`.
- `subscriptions`: WebSockets, subscriptions and filters. Slow consumers and backpressure are in `channel`.
- `grpc`: gRPC-Web and gRPC streams.
- `http`: the HTTP server and client on the sockets to HAProxy.
- `memory`: the budget that everything held for a client counts against.
- `reads`: the relay's own calls to nodes. `announcements`: the blocks that it shows to clients.
- `jsonrpc`: messages and WebSocket frames.

The daemon supervises it with `nodegate.gateway.relay`. What it shares with HAProxy is in `nodegate.haproxy.contract`.
"""

BACKLOG = 4096
"""The listen backlog for connections from HAProxy."""

REVISION = 5
"""Of the relay's sockets and headers. Raise it when HAProxy or the daemon needs something new from the relay: a running relay
of another revision is replaced, even if it has the same version."""
