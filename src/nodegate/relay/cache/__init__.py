"""The persistent cache of finalized data: keys, validation of results, and storage. See docs/concepts/caching.md.

`nodegate.relay.requests.caching.handler` serves requests from it. The daemon's part is `nodegate.gateway.relay.cache_service`.

An entry outlives its request and is served to all clients, so a miss is always better than a doubtful hit:

- It is about a finalized block, and was returned by nodes that have passed the comparison with their pool. By default
  it needs evidence besides one node's response (`admission`). Until then it may be stored, but is not served (`unconfirmed`).
- Its nodes must be trusted both when the request began and when it is stored (`store.PoolCache.accepts`), because
  trust can be withdrawn while a request is in flight.
- Its key includes the pool's chain identity and the rules of admission. When either changes, old entries are no longer
  found, whether or not they have been deleted yet.
- It is served only if the reader's nodes have its anchor block (`anchors`), which keeps forks that share a server apart.
- A deletion also covers the entries that were waiting to be written when it began (`writer`).
"""
