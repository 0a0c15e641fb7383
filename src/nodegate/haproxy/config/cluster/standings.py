"""The keys and rules of the table through which daemons decide which gateways may be homes (`gateway/cluster/standing.py`).

The table is replicated over the peers port, so it works whenever forwarding does, also without the registry. Each entry
has one writer, which renews it every second. Rules read its age, so they need no common clock and outlast their daemon.

| Key | Values | Read by |
|---|---|---|
| `heartbeat_key` | `gpt0`: the daemon's start time; `gpc0`: its standing | the other daemons |
| `exclusion_key` | `gpt0`: 1 while the writer sends no client to the other gateway | the writer's HAProxy |
| `lease_key` | none | the writer's HAProxy, for the checks of release 0.6.0 |
"""

from __future__ import annotations

from dataclasses import dataclass

from nodegate.common.model import Seconds
from nodegate.haproxy.config.firewall.sharing import STANDINGS, gateway_number
from nodegate.haproxy.config.language.conditions import cond
from nodegate.haproxy.config.language.syntax import Words

GRACE = 15.0
"""Seconds for which a gateway stays a home after it was found dead or cut off. A daemon restarts in less."""

EXCLUSION_LIFETIME = 30.0
"""Seconds. An exclusion outlasts a restart of its daemon, but a dead daemon cannot lift it when the other gateway returns."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Heartbeat:
    """A daemon's last report, which arrived `age` ago. `started` is its start time in whole seconds."""

    standing: int
    started: int
    age: Seconds


def heartbeat_key(gateway: str) -> str:
    return f"heartbeat-{gateway_number(gateway)}"


def exclusion_key(me: str, other: str) -> str:
    return f"exclusion-{gateway_number(me)}-{gateway_number(other)}"


def lease_key(gateway: str) -> str:
    return f"lease-{gateway_number(gateway)}"


def if_excluded(me: str, other: str) -> Words:
    key = exclusion_key(me, other)
    is_set = cond(f"str({key}),table_gpt0({STANDINGS})", "eq", 1)
    return (*is_set, *_if_age(key, "lt", EXCLUSION_LIFETIME))


def if_lease_has_expired(me: str) -> Words:
    """False without a lease, because a new worker responds before it has received the table."""
    return _if_age(lease_key(me), "gt", GRACE)


def _if_age(key: str, operator: str, seconds: float) -> Words:
    return cond(f"str({key}),table_idle({STANDINGS})", operator, round(1000 * seconds))
