"""Recovery from data loss in an external store (Consul or Kubernetes), for every kind of shared record.

Each gateway keeps a copy of the shared keys, and writes back what the store has lost before any reader sees it.

- **store**: what recovery needs from a store.
- **rules**: distinguishes a lost change from a later one; pure.
- **copy**: the gateway's copy, in memory and on disk.
- **checkpoints**: a counter per gateway in the store, which shows whether the store went back in time.
- **report**: the record of a loss, which raises the alert and has the older values; pure. **open_report** reads and
  writes it.
- **comparison**: applies the rules to each read, and writes back.
- **keys**: the key-value store that joins these parts, and that all other code uses.
- **losses**: the report as operators see it, and their decisions.
"""
