"""Run-time changes to servers and maps, sent over the runtime socket in batches and within a time budget."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, replace

from nodegate.errors import Malformed, Refused, Unsafe
from nodegate.haproxy.config.backend.server_names import server_ids, server_name
from nodegate.haproxy.config.backend.servers import Transport, Transports
from nodegate.haproxy.contract.paths import MAPS, NODES
from nodegate.haproxy.protocol import reports, wire
from nodegate.haproxy.protocol.silence import SHOW_SERVERS
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import Change, ChangeKind, Heights, Plan, Routing, Server, ServerState
from nodegate.model.runtime_maps import SECRETS

log = logging.getLogger("nodegate.dataplane")

Key = tuple[str, str]
"""Identifies a server by its backend and a name: the node's id (`key_of`) or HAProxy's name for it (`haproxy_key`)."""


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class ChangeCommands:
    """A server change, and the runtime commands that apply it."""

    change: Change
    commands: tuple[str, ...] = ()
    error: str | None = None
    """Why the change cannot be written as commands; None if it can."""


CREATING = frozenset({ChangeKind.ADD, ChangeKind.SET_HOST})

_SIMPLE: Mapping[ChangeKind, Callable[[Server], tuple[str, ...]]] = {
    ChangeKind.SET_ADDRESS: wire.set_address,
    ChangeKind.SET_WEIGHT: wire.set_weight,
    ChangeKind.SET_MAXCONN: wire.set_maxconn,
    ChangeKind.SET_STATE: wire.set_state,
    ChangeKind.DELETE: wire.delete_server,
}


def commands_for(change: Change, transports: Transports, ids: Mapping[str, int]) -> ChangeCommands:
    """The commands for a server change. `ids` has the numeric ids of added servers, by name."""
    server = change.server
    if server is None:
        return ChangeCommands(change=change, error=f"{change.kind.value}: no server is named")
    try:
        if change.kind in CREATING:
            commands = wire.add_server(server, transports.get(server.backend, Transport()), ids[server.name])
            return ChangeCommands(change=change, commands=commands)
        return ChangeCommands(change=change, commands=_SIMPLE[change.kind](server))
    except Unsafe as error:
        return ChangeCommands(change=change, error=format_error(change, str(error)))


def for_old_config(plan: Plan, wanted: Routing, running: Mapping[Key, Server]) -> tuple[Plan, Routing]:
    """Adapt a plan and its desired routing to an HAProxy that has rejected a reload, and keeps its old configuration.

    Two kinds of change are left out, because they depend on the new configuration. One is switching a server's name
    between its node's id and its Host header. The other is updating the maps that hold the policies, which could refer
    to lanes that HAProxy does not have."""
    unnamed = {server.backend for server in running.values() if server.host is None}

    def named(server: Server) -> Server:
        runs = running.get(key_of(server))
        if runs is not None and (runs.host is None) != (server.host is None):
            return replace(server, host=runs.host)
        if runs is None and server.backend in unnamed:
            return replace(server, host=None)
        return server

    changes = []
    for change in plan.changes:
        if change.map_name not in {None, *MAPS, SECRETS}:
            continue
        if change.server is None:
            changes.append(change)
            continue
        server = named(change.server)
        if change.kind is not ChangeKind.SET_HOST or server is change.server:
            changes.append(replace(change, server=server))
    servers = {key: named(server) for key, server in wanted.servers.items()}
    return replace(plan, changes=tuple(changes)), replace(wanted, servers=servers)


def latest_failures(
    known: Mapping[Key, tuple[int, float]], counts: Mapping[Key, int], now: float
) -> dict[Key, tuple[int, float]]:
    """Return each server's number of failed connections, and the time at which that number was first seen, which
    approximates the time of its last failure.

    - `known`: the result of the previous call.
    - `counts`: HAProxy's current counters."""
    latest = {}
    for key, count in counts.items():
        if key in known and known[key][0] == count:
            latest[key] = known[key]
        else:
            latest[key] = (count, now)
    return latest


def defer_deletions(changes: Sequence[Change], keys: Set[Key]) -> list[Change]:
    """Return the changes with each server in `keys` put into maintenance instead of deleted. Other changes to these
    servers, such as their re-creation, are dropped."""
    kept = []
    for change in changes:
        if change.server is None or haproxy_key(change.server) not in keys:
            kept.append(change)
        elif change.kind is ChangeKind.DELETE:
            out = replace(change.server, state=ServerState.MAINT)
            kept.append(replace(change, kind=ChangeKind.SET_STATE, server=out))
    return kept


def first_error(sent: ChangeCommands, replies: Sequence[str]) -> str | None:
    """Return the first error in HAProxy's replies to a change, or None on success. A change may take several commands,
    whose later errors are only consequences of the first."""
    if sent.error is not None:
        return sent.error
    for reply in replies:
        try:
            wire.check_reply(reply)
        except Refused as error:
            if sent.change.kind is ChangeKind.DELETE:
                return format_error(
                    sent.change, f"{error} It will be retried until its connections have closed."
                )
            return format_error(sent.change, str(error))
    return None


def format_error(change: Change, text: str) -> str:
    """Prefix an error with the change that caused it: `add main/node-1: …`."""
    subject = change.kind.value
    if change.map_name:
        subject += f" {change.map_name}"
    elif change.server:
        subject += f" {change.server.backend}/{change.server.name}"
    return f"{subject}: {text}"


def haproxy_key(server: Server) -> Key:
    return server.backend, server_name(server)


def key_of(server: Server) -> Key:
    return server.backend, server.name


BATCH_SIZE = 500
"""The most server changes that are sent over one connection to the runtime socket."""

ADD_BUDGET = 5.0
"""Seconds that a reconciliation may spend adding servers. HAProxy pauses all its threads for each one, which is slowest
when the machine is overloaded."""

IDLE_CLOSE_DELAY = 0.1
"""Seconds that HAProxy needs to close a server's idle connections. A failed delete is retried after this delay."""

DELETE_DELAY = 2.0
"""Seconds that must pass after a failed connection to a server before the server is deleted. A request that waits to
retry may still point to the server without counting among its connections. HAProxy would then allow the deletion, and
crash."""


class ServerChanges:
    """Applies server changes over HAProxy's runtime socket."""

    def __init__(self, runtime: RuntimeSocket, alias_key: Callable[[], str | None] = lambda: None) -> None:
        self._runtime = runtime
        self._alias_key = alias_key
        self.ids: Mapping[int, Server] = {}
        """HAProxy's current servers, by numeric id."""
        self._failures: dict[Key, tuple[int, float]] = {}

    async def apply(self, changes: Sequence[Change], transports: Transports, failed: set[Key]) -> list[str]:
        """Apply the changes, return the errors, and record servers that were not added in `failed`. Adding servers is
        slow, so it stops after a few seconds, and the next reconciliation adds the rest."""
        changes = await self._without_early_deletions(changes)
        added = {server.name: server for server in _servers(changes, CREATING)}
        ids = server_ids(added, self._holders(added)) if added else {}
        self.ids = {**self.ids, **{number: added[name] for name, number in ids.items()}}
        orders = [commands_for(change, transports, ids) for change in changes]
        await self._update_node_map(orders)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + ADD_BUDGET
        refused: list[tuple[ChangeCommands, str]] = []
        left = 0
        for start in range(0, len(orders), BATCH_SIZE):
            chunk = orders[start : start + BATCH_SIZE]
            if loop.time() > deadline:
                others = [item for item in chunk if item.change.kind not in CREATING]
                left += len(chunk) - len(others)
                chunk = others
            refused += await self._send(chunk)
        if left:
            log.info("%d more servers will be added in the next reconciliation", left)
        if again := [item for item, _ in refused if item.change.kind is ChangeKind.DELETE]:
            # HAProxy refuses to delete a server with idle connections. The first attempt has put the server into
            # maintenance, which closes them a moment later, so the deletion is retried after a pause.
            await asyncio.sleep(IDLE_CLOSE_DELAY)
            refused = [pair for pair in refused if pair[0] not in again] + await self._send(again)
        failed.update(map(key_of, _servers((item.change for item, _ in refused), CREATING)))
        return [message for _, message in refused]

    async def _without_early_deletions(self, changes: Sequence[Change]) -> Sequence[Change]:
        """Return the changes without the deletion of any server to which a connection has just failed, because deleting
        it could crash HAProxy. Such a server goes into maintenance instead, and a later reconciliation deletes it."""
        leaving = set(map(haproxy_key, _servers(changes, {ChangeKind.DELETE})))
        if not leaving:
            return changes
        (reply,) = await self._runtime.send([SHOW_SERVERS])
        now = asyncio.get_running_loop().time()
        counts = {key: count for key, count in reports.parse_failures(reply).items() if key in leaving}
        self._failures = latest_failures(self._failures, counts, now)
        early = {key for key, (_, since) in self._failures.items() if now - since < DELETE_DELAY}
        if not early:
            return changes
        return defer_deletions(changes, early)

    async def _update_node_map(self, orders: Sequence[ChangeCommands]) -> None:
        """Add new servers to HAProxy's map from server names to node ids, before the servers are created. Do nothing if
        HAProxy's configuration has no such map."""
        new = _servers((item.change for item in orders if item.error is None), CREATING)
        if not new:
            return
        (reply,) = await self._runtime.send([wire.show_map(NODES)])
        if not wire.is_refusal(reply) and (
            commands := wire.update_node_map(new, reports.parse_map(reply), self._alias_key())
        ):
            await self._runtime.send(commands)

    def _holders(self, added: Mapping[str, Server]) -> dict[int, str]:
        """Return the name of the node that occupies each numeric server id, so that new servers get free ids.

        After its Host header has changed, a node briefly has an old and a new server, which cannot share an id. Its old
        server is therefore listed as `NAME:HOST`, as if it were another node."""
        holders = {}
        for number, runs in self.ids.items():
            new = added.get(runs.name)
            if new is None or new.host == runs.host:
                holders[number] = runs.name
            else:
                holders[number] = f"{runs.name}:{runs.host}"
        return holders

    async def _send(self, orders: Sequence[ChangeCommands]) -> list[tuple[ChangeCommands, str]]:
        """Send the commands over one connection. Returns the refused changes with their errors."""
        replies = iter(await self._runtime.send([line for item in orders for line in item.commands]))
        outcomes = [(item, first_error(item, [next(replies) for _ in item.commands])) for item in orders]
        return [(item, message) for item, message in outcomes if message is not None]


def _servers(changes: Iterable[Change], kinds: Set[ChangeKind]) -> list[Server]:
    return [change.server for change in changes if change.kind in kinds and change.server is not None]


HEIGHTS_INTERVAL = 3.0
"""Seconds between the daemon's routine updates of each pool's head and pruning boundaries in the guard. The guard needs
the head, for example, to measure a block range that ends at `latest`."""


def _is_urgent(before: Heights | None, after: Heights) -> bool:
    """Whether the guard must get a pool's new head and pruning boundaries at once, instead of at the next routine
    update. It must in these cases:

    - The persistent cache has become usable.
    - A pruning boundary for blocks or receipts has advanced further than the head. A node has then suddenly lost data,
      and would return wrong results until the guard routes these calls elsewhere.
    - A boundary has moved back, as it does while probes search for a new node's oldest block. Until the guard knows,
      calls for recent blocks depend on an archive node, and fail if that is behind or down."""
    if before is None:
        return False
    if before.cacheable is None and after.cacheable is not None:
        return True
    new_blocks = max(0, (after.head or 0) - (before.head or 0))
    moves = (after.blocks.old - before.blocks.old, after.receipts.old - before.receipts.old)
    return max(moves) > new_blocks or min(moves) < 0


class MapChanges:
    """Reads maps and replaces each atomically over the runtime socket, and sends the pools' heads to the guard."""

    def __init__(self, runtime: RuntimeSocket) -> None:
        self._runtime = runtime
        self._read: dict[str, tuple[str, dict[str, str]]] = {}
        self._heights: Mapping[str, Heights] = {}
        self._heights_at = 0.0
        self._pid: int | None = None

    def read(self, name: str, reply: str) -> Mapping[str, str]:
        """Parse `show map`; cached, as large maps rarely change. Raises Malformed, or Refused for an unknown map."""
        if name not in self._read or self._read[name][0] != reply:
            self._read[name] = reply, reports.parse_map(reply)
        return self._read[name][1]

    async def apply(self, changes: Iterable[Change]) -> list[str]:
        """Apply the changes and return the errors. Raises Unavailable if HAProxy is unreachable."""
        refused: list[str] = []
        for change in changes:
            name = change.map_name
            entries = change.entries
            if name is None or entries is None:
                continue
            try:
                (prepared,) = await self._runtime.send([wire.prepare_map(name)])
                commands = wire.fill_map(name, wire.map_version(prepared), entries)
                for reply in await self._runtime.send(commands):
                    wire.check_reply(reply)
            except (Refused, Unsafe, Malformed) as error:
                refused.append(format_error(change, str(error)))
        return refused

    async def set_heights(self, heights: Mapping[str, Heights], pid: int | None) -> None:
        """Send the guard the head, finalized height and pruning boundaries of each pool in which they have changed.
        Raises Refused with HAProxy's message, or Unavailable.

        Updates are normally a few seconds apart. They are sent at once if `pid` is a new worker, if the persistent
        cache has become usable, or if a pruning boundary has jumped."""
        now = asyncio.get_running_loop().time()
        if pid != self._pid:
            self._heights = {}
            self._heights_at = 0.0
            self._pid = pid
        changed = [pool for pool, height in heights.items() if self._heights.get(pool) != height]
        is_urgent = any(_is_urgent(self._heights.get(pool), heights[pool]) for pool in changed)
        if not changed or (now < self._heights_at and not is_urgent):
            return
        self._heights_at = now + HEIGHTS_INTERVAL
        for reply in await self._runtime.send([wire.set_heights(pool, heights[pool]) for pool in changed]):
            wire.check_reply(reply)
        self._heights = dict(heights)
