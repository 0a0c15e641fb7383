"""Sends HAProxy the trusted nodes that have recently failed `prefer_trusted` calls, and so should get fewer or none of
them (`config/retries/record.lua`)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from nodegate.haproxy.config.backend.server_names import server_name
from nodegate.haproxy.contract.paths import LOST_PREFERENCES
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import Instant, Routing
from nodegate.model.lanes import MAIN_LANE, backend_name
from nodegate.model.preferences import LostPreference, Strain


def preference_entries(
    losses: Iterable[LostPreference], strains: Iterable[Strain], routing: Routing, clock_error: float
) -> dict[str, str]:
    """Build the entries of the map `LOST_PREFERENCES`, from `POOL/SERVER/CLASS/STATE` to the Unix time at which that
    state ends. With these deadlines, a state also ends while the daemon is down."""
    deadlines: list[tuple[LostPreference | Strain, str, Instant]] = [
        (each, "strain", each.until) for each in strains
    ]
    for loss in losses:
        if loss.regained_at is None:
            deadlines += [(loss, "lost", loss.trial_at), (loss, "trial", loss.expires_at)]
    entries = {}
    for subject, state, end in deadlines:
        if server := routing.servers.get((backend_name(subject.pool, MAIN_LANE), subject.node_id)):
            entries[f"{subject.pool}/{server_name(server)}/{subject.call_class}/{state}"] = (
                f"{end - clock_error:.0f}"
            )
    return entries


class PreferenceMap:
    """Updates HAProxy's map of the trusted nodes that should get fewer or no `prefer_trusted` calls."""

    def __init__(self, runtime: RuntimeSocket) -> None:
        self._runtime = runtime
        self._sent: tuple[int | None, Mapping[str, str]] | None = None

    async def update(self, process: int | None, entries: Mapping[str, str]) -> None:
        """Replace the map's entries if they have changed, or if the worker `process` is new. Raises Unavailable."""
        if (process, entries) == self._sent:
            return
        (prepared,) = await self._runtime.send([wire.prepare_map(LOST_PREFERENCES)])
        # A configuration without policies lacks the map.
        if not wire.is_refusal(prepared):
            await self._runtime.send(wire.fill_map(LOST_PREFERENCES, wire.map_version(prepared), entries))
        self._sent = process, entries
