"""Validator registrations: their `formats`, and the `store` that the relay and the daemon share.

`relay.requests.registrations` and `relay.requests.proposals` handle the requests, and `gateway.validators` replays and
shares the store. See docs/decisions/validator-registrations.md.
"""
