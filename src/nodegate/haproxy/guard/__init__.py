"""The guard: a native library that parses a request, decides whether it is allowed, and prices it. HAProxy loads it,
and Python calls it through `library`. `nodegate.haproxy.contract.decision` describes its output.

- `validation`: the JSON parser, the policy, and the checks of a request
- `chain`: what each node has, and what each client has seen
- `routing`: selects a node by that record, and checks its response
- `failover`: classifies responses and lookups
- `cache`, `keys`, `latency`: the head cache, API keys and hedging
"""
