"""The registry in the Kubernetes API (`kubernetes://NAMESPACE/NAME`).

`layout` assigns keys to a fixed set of ConfigMaps and Secrets, the shards. `contents` is a shard's stored format,
`shard` reads, watches and writes one, `keys` joins them to a key-value store, and `registry` keeps nodes in that.
"""
