"""The persistent cache of finalized data: keys, validation of results, and storage. See docs/concepts/caching.md.

`nodegate.relay.requests.caching.handler` serves requests from it. The daemon's part is
`nodegate.daemon.relay_control.cache_service`. Start reading at `store` for hits, and at `admission` for new entries.

A *source* is a node whose results may be cached, and a *witness* is a second source that confirms one. Entries name
their nodes by *label* (`ID@DIGEST`). A *backfill* is a sustained run of misses, as when a client indexes old blocks.

An entry outlives its request and is served to all clients, so a miss is always better than a doubtful hit:

- An entry is about a finalized block, and was returned by nodes that have passed the comparison with their pool. By
  default it needs evidence besides one node's response (`admission`). Until then it may be stored, but is not served
  (`unconfirmed`).
- Its nodes must be trusted both when the request began and when it is stored (`store.PoolCache.accepts`), because trust
  can be withdrawn while a request is in flight.
- Its key includes the pool's chain identity and the rules of admission. When either changes, old entries are no longer
  found, whether or not they have been deleted yet.
- It is served only if the reading gateway's nodes have the finalized block that it records (`anchors`), which keeps
  forks that share a cache server apart.
- A deletion also covers the entries that were waiting to be written when it began (`writer`)."""
