"""Serves the HTTP requests that HAProxy cannot simply pass to one node. Start at `dispatch`.

`dispatch` chooses a handler from one of these packages:

- `batches`: splits JSON-RPC batches.
- `calls`: rewrites a single call, for example into several block ranges.
- `caching`: serves finalized data from the persistent cache.
- `fan_out`: sends one call to several nodes.
- `validators`: serves beacon validators' registrations and block requests.

The handlers build on three others:

- `sending`: sends requests through HAProxy, and repeats them.
- `results`: finds what a node's result lacks.
- `messages`: reads and writes bodies."""
