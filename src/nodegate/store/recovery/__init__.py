"""Recovery from data loss in an external store (Consul or Kubernetes), for all keys that gateways share.

Each gateway keeps a local copy of the shared keys, and writes back what the store has lost before any reader sees the
loss.

- **store**: the interface that recovery needs from a store.
- **rules**: decides whether a difference from the local copy is a loss or a newer change; pure.
- **copy**: the gateway's local copy, in memory and on disk.
- **checkpoints**: a counter per gateway in the store, which shows whether the store was rolled back.
- **report**: the record of a loss, which raises an alert and lists the values that were replaced; pure.
- **open_report**: reads and writes that record in the store.
- **comparison**: checks each read against the local copy, and writes lost changes back.
- **keys**: the key-value store that joins these parts, and that all other code uses.
- **losses**: describes a loss to operators, and carries out their decisions.
"""
