"""Validator registrations: their request formats, and the store that the relay and the daemon share.

`chains.beacon.relay` handles the requests. `chains.beacon.daemon` replays the stored registrations to nodes, and
shares them between gateways. See docs/decisions/validator-registrations.md."""
