"""The stick table in which daemons exchange heartbeats, so that no client is forwarded to a gateway that is dead or cut
off. `daemon/cluster/standing.py` makes that decision.

The table is replicated over the peers port, so it works whenever forwarding does, also without the registry. Each entry
has one writer, which renews it every second. HAProxy's rules test an entry's age, which needs no common clock and also
works while the daemon is down.

| Key | Values | Read by |
|---|---|---|
| `heartbeat_key` | `gpt0`: the daemon's start time; `gpc0`: its connectivity | the other daemons |
| `exclusion_key` | `gpt0`: 1 while the writer sends no client to the other gateway | the writer's HAProxy |
"""

from __future__ import annotations

from dataclasses import dataclass

from nodegate.haproxy.config.firewall.sharing import STANDINGS, gateway_number
from nodegate.haproxy.config.language.conditions import cond
from nodegate.haproxy.config.language.syntax import Words
from nodegate.model import Seconds

GRACE = 15.0
"""Seconds for which a gateway remains its clients' home after its daemon was found dead or cut off. The period is
longer than a restart of the daemon, so that a restart moves no clients."""

EXCLUSION_LIFETIME = 30.0
"""Seconds for which HAProxy obeys its daemon's order not to forward to another gateway, unless the order is renewed.
The order outlasts a restart of the daemon, but must expire, because a dead daemon cannot lift it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Heartbeat:
    """A daemon's latest sign of life to the other gateways, read from the replicated stick table."""

    standing: int
    """The daemon's state of connection to the rest of the cluster, as a value of the enum `Standing`."""
    started: int
    """The daemon's start time, in whole seconds."""
    age: Seconds
    """Seconds since this heartbeat arrived at the local HAProxy."""


def heartbeat_key(gateway: str) -> str:
    return f"heartbeat-{gateway_number(gateway)}"


def exclusion_key(me: str, other: str) -> str:
    return f"exclusion-{gateway_number(me)}-{gateway_number(other)}"


def if_excluded(me: str, other: str) -> Words:
    """Return the condition that the daemon of gateway `me` has stopped forwarding to gateway `other`."""
    key = exclusion_key(me, other)
    is_set = cond(f"str({key}),table_gpt0({STANDINGS})", "eq", 1)
    is_recent = cond(f"str({key}),table_idle({STANDINGS})", "lt", round(1000 * EXCLUSION_LIFETIME))
    return (*is_set, *is_recent)
