"""The relay: a third process, beside HAProxy and the daemon, for the traffic that HAProxy cannot handle alone.

HAProxy passes such requests to it on a UNIX socket. The relay reaches nodes only through HAProxy, so limits, routing
and the access log still apply. Like HAProxy, it outlives the daemon.

Start reading at `server`, which passes each request to one of these:

- `requests`: clients' HTTP requests. Its `dispatch` picks a handler from `batches`, `caching`, `calls` or
  `fan_out`. The handlers share `sending` (attempts and retries), `messages` (bodies) and `results` (missing data).
- `routing`: failover decisions, when HAProxy cannot choose a node or doubts a response.
- `subscriptions`: WebSockets, and what all subscriptions share.
- `event_streams`: server-sent events, such as a beacon node's.
- `parts`: what the chains and `nodegate.trust` add, such as EVM subscriptions, gRPC and audits.

Stored and shared state:

- `cache`: the persistent cache.
- `guards`: the active policies, each loaded into the guard.
- `members`: each pool's nodes, as the daemon publishes them.
- `memory`: the budget that everything held for a client counts against.
- `billing`: bills API keys for the calls that were served.
- `revocation`: closes connections whose API key is no longer valid.

Communication:

- `http`: the HTTP server and client on the sockets to HAProxy.
- `reads`: the relay's own calls to nodes.
- `fan_out`: runs one request on several nodes, in parallel or hedged.
- `announcements`: reports to HAProxy which blocks clients are about to see.
- `jsonrpc`: parses and builds messages. `block_ids` parses their block arguments, and `known_calls` names methods.

Processes:

- `__main__` and `worker`: the entry points of the main process and of a worker process.
- `workers`: starts and stops worker processes with the load.
- `tasks`: keeps and cancels background tasks.

The daemon supervises the relay with `nodegate.daemon.relay_control`. `nodegate.haproxy.contract` defines what the relay shares
with HAProxy.

Every handler keeps these invariants:

- The guard has validated a request before a node or the cache sees it. The relay runs the same guard as HAProxy for the
  bodies that HAProxy cannot hold.
- What the relay sends on a client's behalf carries that client's identity, so HAProxy limits and logs it as the
  client's own. The cost of a request is charged once, however many parts or retries it has.
- Large buffers are reserved in the memory budget. When the budget is full, the relay streams or refuses.
- A cache is only an optimisation: after any failure in it, the request goes to a node."""

BACKLOG = 4096
"""The listen backlog for connections from HAProxy."""

REVISION = 17
"""The revision of the relay's interface: its sockets and headers. Raise it when HAProxy or the daemon needs something
new from the relay. The daemon replaces a running relay of another revision, even if it has the same version."""
