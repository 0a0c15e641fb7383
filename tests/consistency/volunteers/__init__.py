"""The checker for pools with volunteers, one of whom lies.

    PYTHONPATH=tests .venv/bin/python -m consistency.volunteers --seeds 1-30 --jobs 6

| Module | Purpose |
|---|---|
| `plan` | draws a seed's pool and lies; pure |
| `balancing` | which node load balancing gives each client; pure |
| `workload` | the interface of a kind, and who is calling a node |
| `evm`, `iota` | the kinds' nodes and clients |
| `evm_lies`, `iota_lies` | forge responses; pure |
| `gateway` | registers the nodes, and records HAProxy's weights |
| `verdict` | counts what the liar has achieved; pure |
| `runner` | runs seeds |
| `report` | formats the results |
"""
