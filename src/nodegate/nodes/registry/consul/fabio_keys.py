"""Finds Fabio's settings in Consul's keys that have no effect in nodegate, and reports them."""

from __future__ import annotations

from nodegate.errors import Refused
from nodegate.store.consul.client import ConsulClient
from nodegate.store.consul.keys import KeyValues

COMMANDS_KEY = "fabio/config"
"""Fabio reads route commands from this key and all below it (`registry.consul.kvpath`)."""
NO_ROUTE_KEY = "fabio/noroute.html"
"""The page for requests without a route (`registry.consul.noroutehtmlpath`)."""


async def ignored_key_warnings(client: ConsulClient) -> list[str]:
    """A warning per ineffective Fabio key; none if the token cannot read them. Raises as `KeyValues` does."""
    try:
        entries = (await KeyValues(client).below("fabio/", stale=True)).entries
    except Refused:
        return []
    warnings = []
    for key, entry in sorted(entries.items()):
        if key == COMMANDS_KEY or key.startswith(f"{COMMANDS_KEY}/"):
            lines = (line.strip() for line in entry.value.decode("utf-8", "replace").splitlines())
            if count := sum(bool(line) and not line.startswith(("#", "//")) for line in lines):
                commands = "route command" if count == 1 else "route commands"
                warnings.append(
                    f"Consul's key {key} has {count} {commands} for Fabio, which "
                    "nodegate does not apply: write them as tags of the services, or as pools with hosts and paths"
                )
        elif key == NO_ROUTE_KEY and entry.value.strip():
            warnings.append(
                f"Consul's key {key} has a page for requests without a route, which nodegate does not show: "
                "it responds with fabio.no_route_status and no body"
            )
    return warnings
