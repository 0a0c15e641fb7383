"""The guard: a native library that parses a request, decides whether it is allowed, and computes its cost. HAProxy
loads it, and Python calls it through `library`. `nodegate.haproxy.contract.decision` describes its output.

- `validation`: the JSON parser, the policy, and the checks of a request
- `chain`: each node's chain head, and the newest block that each client has seen
- `routing`: selects a node that has the block which a request needs, and checks that its response is not stale
- `failover`: classifies nodes' responses, to decide whether another node must be tried
- `cache`, `keys`, `latency`: the head cache, API keys and hedging"""
