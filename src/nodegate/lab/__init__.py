"""The lab: simulated full nodes with fault injection, and a load generator, for demos, tests and experiments.

- `lab.Lab` runs nodes in this process, `remote.LabProcess` in a child process.
- `load.Load` sends a stream of requests, and counts and times the responses.

Each chain's simulated node is in the package or module of its name. Everything stays on the loopback.
"""
