"""The persistent cache of finalized data: keys, validation of results, and storage. See docs/concepts/caching.md.

`nodegate.relay.requests.finalized` serves requests from it. `service` runs in the daemon."""
