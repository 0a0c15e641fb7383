"""The lab: simulated full nodes with fault injection, and a load generator, for demos, tests and experiments.

- `lab.Lab` runs nodes in this process, `remote.LabProcess` in a child process.
- `load.Load` sends a stream of requests, and counts and times the responses.

Everything stays on the loopback.
"""
