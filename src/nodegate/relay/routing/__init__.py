"""Decides what happens to a request that its lane has referred: which node gets it, or what replaces its response.

- `decide`: from a referral to an instruction. Start reading here.
- `selection`: the node for an attempt. It waits by the policies `blocks`, `floors`, `history` and `logs`.
- `steps`: the ways to make a further attempt, which `faults`, `lookups`, `heads`, `history`, `floors` and `logs` ask for.
- `preference`: calls that prefer trusted nodes.
- `context`: one referral's state, and its requests to nodes. `record`: what the guard knows; pure.
- `ports`: the I/O that these need. `gateway` implements it, and `handler` serves the referrals.

Nothing is kept between the referrals of a request: its attempts travel with it, and so does the time that it has waited.
See docs/decisions/failover.md.
"""
