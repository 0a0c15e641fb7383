"""The persistent cache of finalized data: keys, validation of results, and storage. See docs/concepts/caching.md.

`nodegate.relay.requests.finalized` serves requests from it. The daemon's part is `nodegate.gateway.relay.cache_service`."""
