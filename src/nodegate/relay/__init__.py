"""The relay: a third process, beside HAProxy and the daemon, for the traffic that HAProxy cannot handle alone.

HAProxy passes such requests to it on a UNIX socket. The relay reaches nodes only through HAProxy, so limits, routing
and the access log still apply. Like HAProxy, it outlives the daemon.

- `server`: the HTTP server, which routes each request to one of the next five. Start reading here.
- `requests`: large bodies, split batches and block ranges, broadcasts. Start at `dispatch`. `executor` repeats failed calls.
- `routing`: what happens to a request whose lane cannot choose a node, or doubts a response.
- `subscriptions`: WebSockets, subscriptions and filters. Slow consumers and backpressure are in `channel`.
- `event_streams`: beacon event streams.
- `grpc`: gRPC-Web and gRPC streams.
- `http`: the HTTP server and client on the sockets to HAProxy.
- `memory`: the budget that everything held for a client counts against.
- `reads`: the relay's own calls to nodes. `announcements`: the blocks that it shows to clients.
- `jsonrpc`: messages and WebSocket frames.

The daemon supervises it with `nodegate.gateway.relay`. What it shares with HAProxy is in `nodegate.haproxy.contract`.

Every handler keeps these invariants:

- The guard has validated a request before a node or the cache sees it. The relay runs the same guard as HAProxy for
  the bodies that HAProxy cannot hold.
- What the relay sends on a client's behalf carries that client's identity, so HAProxy limits and logs it as the
  client's own. The cost of a request is charged once, however many parts or retries it has.
- Large buffers are reserved in the memory budget. A full budget streams or refuses; it does not grow.
- A cache is only an optimisation: after any failure in it, the request goes to a node.
"""

BACKLOG = 4096
"""The listen backlog for connections from HAProxy."""

REVISION = 15
"""Of the relay's sockets and headers. Raise it when HAProxy or the daemon needs something new from the relay: a running relay
of another revision is replaced, even if it has the same version."""
