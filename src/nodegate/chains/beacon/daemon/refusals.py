"""Notices validator clients whose registrations the firewall refuses. They keep attesting, so only lost fees would
show it."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable, Sequence, Set

from nodegate.base.net.addresses import PRIVATE_NETWORKS, is_within
from nodegate.daemon.log_sample import LogTail
from nodegate.haproxy.runtime.tables import RuleCount
from nodegate.model import Instant
from nodegate.policy.active import ActivePolicy

RULE = "method-restricted"
KIND = "beacon"

REMEMBERED_SECONDS = 900.0
"""For how long a refusal is reported. A validator client registers once per epoch, and this spans two."""

MAX_CLIENTS = 10

_NEARBY = (*PRIVATE_NETWORKS, "127.0.0.0/8", "::1")

UNKNOWN_CLIENT = "ADDRESS"
"""Stands for the client if there is no access log."""


class RefusedValidators:
    """Follows the count of refusals, and looks their clients up in the access log. Clients with public addresses are
    left out, because anybody could otherwise raise the alert."""

    def __init__(self) -> None:
        self._counts: deque[int] = deque([0], maxlen=3)
        self._refused_at: dict[tuple[str, str], Instant] = {}

    async def update(
        self, counts: Iterable[RuleCount], log: LogTail | None, policies: Sequence[ActivePolicy], now: Instant
    ) -> dict[str, str]:
        """Return how to allow each client that was recently refused, and is not trusted by now."""
        beacon = {pool: each for each in policies if each.kind == KIND for pool in each.pools}
        own = [each for each in counts if each.rule == RULE and each.kind.startswith(KIND)]
        # Each change is looked up twice, because the access log may be later than the count.
        self._counts.append(sum(each.refused for each in own))
        if beacon and len(set(self._counts)) > 1 and any(each.rate for each in own):
            self._refused_at |= dict.fromkeys(await _clients(log, beacon.keys()), now)
        recent = [each for each in self._refused_at.items() if now - each[1] < REMEMBERED_SECONDS]
        self._refused_at = dict(recent[-MAX_CLIENTS:])
        return {
            client: _remedy(client, beacon[pool])
            for pool, client in self._refused_at
            if pool in beacon and not _is_allowed(client, beacon[pool])
        }


async def _clients(log: LogTail | None, pools: Set[str]) -> list[tuple[str, str]]:
    if log is None:
        return [(min(pools), UNKNOWN_CLIENT)]
    found = await asyncio.to_thread(log.refused_clients, RULE)
    return [each for each in found if each[0] in pools and is_within(each[1], _NEARBY)]


def _is_allowed(client: str, policy: ActivePolicy) -> bool:
    rules = policy.loaded.policy.client
    return is_within(client, (*rules.trusted, *rules.local))


def _remedy(client: str, policy: ActivePolicy) -> str:
    if policy.own:
        return "put an API key into its URL, or add it to `client.trusted` in its pool's policy file"
    return f"run `nodegate policy trust {client} --kind {KIND}`"
