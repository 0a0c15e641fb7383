"""The daemon's side of the relay (`nodegate.relay`), which is a separate process.

- `process`: starts the relay, adopts a running one, and replaces it when needed.
- `monitor`: polls the relay's state.
- `members`: publishes the pools' nodes.
- `cache_service`: maintains the persistent cache.
- `cache_sources`: decides which blocks are final, and which nodes' results may be cached.
"""
