"""The daemon's part of validator registrations: it replays them to nodes (`replay`), and shares them with the other
gateways of a cluster (`sharing`). The relay stores them: see `nodegate.relay.validators`."""
