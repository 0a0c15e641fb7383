"""Makes the routing decisions that HAProxy cannot make alone: which node gets a request, or what replaces its response.

HAProxy describes the request in a *referral*, and the relay responds with an *instruction*. The *record* is the guard's
snapshot of the nodes and the client. The *executor* is the relay's retry loop. A client's *sticky node* (`own` or
`home` in the code) is the one that sticky sessions give it. `floors` defines *floor*, *open read* and *ticket*.

- `decide`: from a referral to an instruction. Start reading here.
- `selection`: the node for an attempt. It may wait for one with the requested blocks (`blocks`), the blocks that the
  client has seen (`floors`), old data (`history`) or indexed logs (`logs`).
- `steps`: carries out the retries that the other modules choose.
- `preference`: the attempts of calls that prefer trusted nodes.
- `context`: one referral's state. `record`: what the guard knows; pure. `snapshots` fetches it again.
- `probing`: the relay's own requests to nodes, whose results are shared through `recent`. `waits`: a request's waits.
- `ports`: the I/O that the policies need. `gateway` implements it, and `handler` serves the referrals.

Nothing is kept between the referrals of a request: its attempts travel with it, and so does the time that it has
waited. See docs/decisions/failover.md."""
