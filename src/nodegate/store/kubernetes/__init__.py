"""The registry in the Kubernetes API (`kubernetes://NAMESPACE/NAME`).

Its keys are spread over a fixed set of ConfigMaps and Secrets, each of which is called a *shard*.

- `layout` assigns keys to shards.
- `contents` is a shard's stored format.
- `shard` reads, watches and writes one shard.
- `keys` combines the shards into a key-value store.
- `store` adapts that to the recovery from data loss.
- `registry` connects the shared node registry to it.
"""
