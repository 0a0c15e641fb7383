"""A consistency checker: concurrent clients call a real gateway while a seeded schedule injects faults.

    PYTHONPATH=tests .venv/bin/python -m consistency --kind evm --seeds 1-3

| Module | Purpose |
|---|---|
| `history` | what the clients observed, and the violations found in it |
| `truth` | what really happened: the block tree, each node's head over time, and the nodes' faults |
| `checks` | compares a history with the truth; pure, and the same for all kinds |
| `schedule` | draws the faults of a seed; pure |
| `workload` | the interface of a kind: its nodes, clients and faults |
| `targets` | what stands between the clients and the nodes |
| `runner` | runs seeds |
| `report` | formats the results |

A seed fixes the chain, the schedule and each client's choices, but not the timing of real processes. A violation may
therefore need several runs of its seed to appear again.
"""
