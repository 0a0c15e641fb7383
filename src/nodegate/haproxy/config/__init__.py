"""Generates haproxy.cfg and its maps from the settings. Pure: `haproxy.runtime` writes the files and runs HAProxy.

`build` assembles the sections from a `gateway.GatewaySpec`. `static_config` holds the result, which only a reload can
change, and `rendering` adds the servers. To follow a request, start with `frontend/request_rules.py`.

- `frontend`: listeners, the order of request rules, pool lookup, backend selection, the access log's format
- `firewall`: policy enforcement: guard calls, rate limits, bans, refusals, load shedding
- `caching`: the head cache
- `backend`: load balancing, sticky sessions, timeouts, headers sent to nodes, error responses
- `retries`: failover, routing decisions by the relay, hedging, monotonic reads, pruned data, resent transactions
- `relay`: requests that go through the relay: WebSockets, large bodies, split batches, gRPC
- `cluster`: the peers port, forwarding clients to their home gateways, and the exchange of each pool's newest block
- `providers`: nodes at RPC providers: request rewriting, quotas, key masking
- `service_routes`: Fabio-compatible routes, access rules and basic authentication
- `language`: HAProxy's syntax, and condition builders
"""
