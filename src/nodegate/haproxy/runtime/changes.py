"""Servers and maps that are changed while HAProxy runs: as commands, many in one conversation, none for too long."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, replace

from nodegate.common.errors import Malformed, Refused, Unsafe
from nodegate.common.model import Change, ChangeKind, Heights, Plan, Routing, Server, ServerState
from nodegate.common.model.runtime_maps import SECRETS
from nodegate.haproxy.config.backend.server_names import server_ids, server_name
from nodegate.haproxy.config.backend.servers import Transport, Transports
from nodegate.haproxy.config.paths import MAPS, NODES
from nodegate.haproxy.protocol import reports, wire
from nodegate.haproxy.protocol.silence import SHOW_SERVERS
from nodegate.haproxy.runtime.socket import RuntimeSocket

log = logging.getLogger("nodegate.dataplane")

Key = tuple[str, str]


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Order:
    """A change and the commands that carry it out; `fault` when there are none because it is unsafe."""

    change: Change
    commands: tuple[str, ...] = ()
    fault: str | None = None


CREATING = frozenset({ChangeKind.ADD, ChangeKind.SET_HOST})
"""Changes that make a new server."""

_SIMPLE: Mapping[ChangeKind, Callable[[Server], tuple[str, ...]]] = {
    ChangeKind.SET_ADDRESS: wire.set_address,
    ChangeKind.SET_WEIGHT: wire.set_weight,
    ChangeKind.SET_MAXCONN: wire.set_maxconn,
    ChangeKind.SET_STATE: wire.set_state,
    ChangeKind.DELETE: wire.delete_server,
}


def order(change: Change, transports: Transports, ids: Mapping[str, int]) -> Order:
    """What to tell HAProxy for a change of a server. `ids` has the numeric id of each that is added, by name."""
    server = change.server
    if server is None:
        return Order(change=change, fault=f"{change.kind.value}: no server is named")
    try:
        if change.kind in CREATING:
            commands = wire.add_server(server, transports.get(server.backend, Transport()), ids[server.name])
            return Order(change=change, commands=commands)
        return Order(change=change, commands=_SIMPLE[change.kind](server))
    except Unsafe as error:
        return Order(change=change, fault=sentence(change, str(error)))


def in_old_shape(plan: Plan, wanted: Routing, running: Mapping[Key, Server]) -> tuple[Plan, Routing]:
    """A plan and its outcome for an HAProxy that did not take the new shape. Whether a pool's nodes get their own names
    belongs to the shape: where that was to change, servers are called as those that run. So do the policies: their maps stay, because
    lanes that HAProxy does not have would lead nowhere."""
    unnamed = {server.backend for server in running.values() if server.host is None}

    def named(server: Server) -> Server:
        runs = running.get(key_of(server))
        if runs is not None and (runs.host is None) != (server.host is None):
            return replace(server, host=runs.host)
        return replace(server, host=None) if runs is None and server.backend in unnamed else server

    changes = tuple(
        change if change.server is None else replace(change, server=named(change.server))
        for change in plan.changes
        if change.map_name in {None, *MAPS, SECRETS}
        and (
            change.kind is not ChangeKind.SET_HOST
            or change.server is None
            or named(change.server) is change.server
        )
    )
    servers = {key: named(server) for key, server in wanted.servers.items()}
    return replace(plan, changes=changes), replace(wanted, servers=servers)


def latest_failures(
    known: Mapping[Key, tuple[int, float]], counts: Mapping[Key, int], now: float
) -> dict[Key, tuple[int, float]]:
    """By server: how many connections have failed, and when the last one did or was first seen. `counts` are those of now."""
    return {
        place: known[place] if place in known and known[place][0] == count else (count, now)
        for place, count in counts.items()
    }


def staying(changes: Sequence[Change], places: Set[Key]) -> list[Change]:
    """`changes` without what deletes the servers at `places` or makes new ones of their names: they are only taken out."""
    kept = []
    for change in changes:
        if change.server is None or place_of(change.server) not in places:
            kept.append(change)
        elif change.kind is ChangeKind.DELETE:
            out = replace(change.server, state=ServerState.MAINT)
            kept.append(replace(change, kind=ChangeKind.SET_STATE, server=out))
    return kept


def outcome(asked: Order, replies: Sequence[str]) -> str | None:
    """None when HAProxy did it all; else one sentence with its first refusal, which explains the others."""
    if asked.fault is not None:
        return asked.fault
    for reply in replies:
        try:
            wire.accepted(reply)
        except Refused as error:
            if asked.change.kind is ChangeKind.DELETE:
                return sentence(asked.change, f"{error} It is tried again until its connections are gone.")
            return sentence(asked.change, str(error))
    return None


def sentence(change: Change, text: str) -> str:
    """A refusal, with what was to be done: `add main/node-1: …`."""
    subject = f" {change.server.backend}/{change.server.name}" if change.server else ""
    subject = f" {change.map_name}" if change.map_name else subject
    return f"{change.kind.value}{subject}: {text}"


def place_of(server: Server) -> Key:
    """The backend and the name that HAProxy knows the server by."""
    return server.backend, server_name(server)


def key_of(server: Server) -> Key:
    """The server's key in a Routing."""
    return server.backend, server.name


CONVERSATION = 500
"""Changes of servers that share one conversation with HAProxy."""

ADD_BUDGET = 5.0
"""Seconds that a pass may spend on adding servers. HAProxy stops all its threads for each one, which takes
most time just when the machine is short of it."""

IDLE_CLOSE = 0.1
"""Seconds in which HAProxy closes a server's idle connections; a delete is tried once more after them."""

REFUSED_FOR = 2.0
"""Seconds between a failed connection to a server and its deletion. For as long the request may still be with the server,
though HAProxy counts it no more, and crashes when that is gone."""


class ServerChanges:
    """Carries changes of servers out over the runtime socket. `ids` are those that run, by their numeric ids."""

    def __init__(self, runtime: RuntimeSocket, alias_key: Callable[[], str | None] = lambda: None) -> None:
        self._runtime = runtime
        self._alias_key = alias_key
        self.ids: Mapping[int, Server] = {}
        self._failures: dict[Key, tuple[int, float]] = {}

    async def carry_out(
        self, changes: Sequence[Change], transports: Transports, failed: set[Key]
    ) -> list[str]:
        """Carry the changes out; returns the refusals and adds what was not added to `failed`. Servers that could not
        be added within `ADD_BUDGET` are left to the next pass, which finds them missing."""
        changes = await self._without_early_deletions(changes)
        added = {server.name: server for server in _servers(changes, CREATING)}
        ids = server_ids(added, self._holders(added)) if added else {}
        self.ids = {**self.ids, **{number: added[name] for name, number in ids.items()}}
        orders = [order(change, transports, ids) for change in changes]
        await self._name_nodes(orders)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + ADD_BUDGET
        refused: list[tuple[Order, str]] = []
        left = 0
        for start in range(0, len(orders), CONVERSATION):
            chunk = orders[start : start + CONVERSATION]
            if loop.time() > deadline:
                others = [item for item in chunk if item.change.kind not in CREATING]
                left += len(chunk) - len(others)
                chunk = others
            refused += await self._ask(chunk)
        if left:
            log.info("%d servers more are to be added; the next pass goes on", left)
        if again := [item for item, _ in refused if item.change.kind is ChangeKind.DELETE]:
            # Maintenance closes the idle connections of a server, but not before the next turn.
            await asyncio.sleep(IDLE_CLOSE)
            refused = [pair for pair in refused if pair[0] not in again] + await self._ask(again)
        failed.update(map(key_of, _servers((item.change for item, _ in refused), CREATING)))
        return [words for _, words in refused]

    async def _without_early_deletions(self, changes: Sequence[Change]) -> Sequence[Change]:
        """A server whose connections failed lately is only taken out; the next pass finds it there and deletes it."""
        leaving = set(map(place_of, _servers(changes, {ChangeKind.DELETE})))
        if not leaving:
            return changes
        (reply,) = await self._runtime.send([SHOW_SERVERS])
        now = asyncio.get_running_loop().time()
        counts = {place: count for place, count in reports.read_failures(reply).items() if place in leaving}
        self._failures = latest_failures(self._failures, counts, now)
        early = {place for place, (_, since) in self._failures.items() if now - since < REFUSED_FOR}
        return staying(changes, early) if early else changes

    async def _name_nodes(self, orders: Sequence[Order]) -> None:
        """Tell HAProxy whose the new servers are, before they are there. Where no pool needs it, it has no such map."""
        new = _servers((item.change for item in orders if item.fault is None), CREATING)
        if not new:
            return
        (reply,) = await self._runtime.send([wire.show_map(NODES)])
        if not wire.is_refusal(reply) and (
            commands := wire.name_nodes(new, reports.read_map(reply), self._alias_key())
        ):
            await self._runtime.send(commands)

    def _holders(self, added: Mapping[str, Server]) -> dict[int, str]:
        """The names of the nodes that have each numeric id. A node that is called anew cannot have its own once more as
        long as its former server is there."""
        return {
            number: name
            if (new := added.get(name)) is None or new.host == runs.host
            else f"{name}:{runs.host}"
            for number, runs in self.ids.items()
            for name in (runs.name,)
        }

    async def _ask(self, orders: Sequence[Order]) -> list[tuple[Order, str]]:
        """Have the orders carried out in one conversation; returns the refused ones with the reason."""
        replies = iter(await self._runtime.send([line for item in orders for line in item.commands]))
        outcomes = [(item, outcome(item, [next(replies) for _ in item.commands])) for item in orders]
        return [(item, words) for item, words in outcomes if words is not None]


def _servers(changes: Iterable[Change], kinds: Set[ChangeKind]) -> list[Server]:
    """Those that changes of these kinds are about."""
    return [change.server for change in changes if change.kind in kinds and change.server is not None]


HEIGHTS_EVERY = 3.0
"""Seconds between two updates of the heads that the guard measures open ranges by."""


class MapChanges:
    """Reads and changes maps over the runtime socket, each in one transaction, and tells the guard of the pools'
    heads."""

    def __init__(self, runtime: RuntimeSocket) -> None:
        self._runtime = runtime
        self._read: dict[str, tuple[str, dict[str, str]]] = {}
        self._heights: Mapping[str, Heights] = {}
        self._heights_at = 0.0
        self._told: int | None = None

    def read(self, name: str, reply: str) -> Mapping[str, str]:
        """The entries of map `name` from the reply to `show map`; the same reply is not read again, as maps of
        thousands of lines hardly ever change. Raises Malformed, or Refused when there is no such map."""
        if name not in self._read or self._read[name][0] != reply:
            self._read[name] = reply, reports.read_map(reply)
        return self._read[name][1]

    async def carry_out(self, changes: Iterable[Change]) -> list[str]:
        """Carry the changes out; returns the refusals. Raises Unavailable when HAProxy is lost."""
        refused: list[str] = []
        for change in changes:
            name, entries = change.map_name, change.entries
            if name is None or entries is None:
                continue
            try:
                (prepared,) = await self._runtime.send([wire.prepare_map(name)])
                commands = wire.fill_map(name, wire.map_version(prepared), entries)
                for reply in await self._runtime.send(commands):
                    wire.accepted(reply)
            except (Refused, Unsafe, Malformed) as error:
                refused.append(sentence(change, str(error)))
        return refused

    async def set_heights(self, heights: Mapping[str, Heights], pid: int | None) -> None:
        """Tell the guard of the HAProxy with this process id how far the pools are, at most every `HEIGHTS_EVERY` seconds;
        a new one knows nothing. Raises Refused with HAProxy's words, Unavailable when it is lost."""
        now = asyncio.get_running_loop().time()
        if pid != self._told:
            self._heights, self._heights_at, self._told = {}, 0.0, pid
        changed = [pool for pool, height in heights.items() if self._heights.get(pool) != height]
        if not changed or now < self._heights_at:
            return
        self._heights_at = now + HEIGHTS_EVERY
        for reply in await self._runtime.send([wire.tell_heights(pool, heights[pool]) for pool in changed]):
            wire.accepted(reply)
        self._heights = dict(heights)
