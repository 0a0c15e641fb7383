"""The daemon's side of the relay (`nodegate.relay`), which is a separate process.

- `process`: starts, adopts and replaces the relay.
- `monitor`: polls its state.
- `cache_service`: maintains the persistent cache. `cache_sources` decides what is final, and which nodes are trusted.
"""
