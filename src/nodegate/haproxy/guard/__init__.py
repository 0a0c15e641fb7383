"""The guard: a native library that parses a request, decides whether it is allowed, and prices it. HAProxy loads it,
and Python calls it through `library`. `nodegate.haproxy.contract.decision` describes its output."""
