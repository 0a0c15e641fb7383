"""Keeps a restore from trusting a third party again: changes of ownership, drains, suspensions, rejections and bans
made after the backup are carried over."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from nodegate.errors import Malformed, Unavailable
from nodegate.model import Intent, Node
from nodegate.nodes.records.node import read_record, write_record
from nodegate.nodes.registry.embedded.registry import SqliteRegistry
from nodegate.nodes.registry.make import REPLICATED_FILE, SQLITE_FILE
from nodegate.ports import Clock
from nodegate.store.recovery import copy
from nodegate.store.recovery.store import NODES_PREFIX
from nodegate.store.sqlite import read_values, write_values
from nodegate.trust import suspensions
from nodegate.trust.distrust import keep_distrust
from nodegate.web.portal import queries

FILES = (SQLITE_FILE, REPLICATED_FILE, copy.FILE, suspensions.FILE, queries.FILE)
PREFIXES = (NODES_PREFIX, suspensions.PREFIX)
"""The key prefixes that are read from the previous state, and from a cluster's registry."""

_UNKNOWN = (
    "third parties may serve again even if they were suspended, drained or banned after the backup; "
    "check `nodegate nodes list`"
)


def suspended_owners(keys: Collection[str]) -> set[str]:
    """The owners that have a suspension record among the store's `keys`."""
    owners = set()
    for key in keys:
        if key.startswith(suspensions.PREFIX):
            with suppress(ValueError):
                owners.add(bytes.fromhex(key.removeprefix(suspensions.PREFIX)).decode())
    return owners


@dataclass(kw_only=True)
class LaterDistrust:
    """Copies into an extracted backup the sanctions that third parties got after it was made, such as suspensions and
    drains.

    The field `backup` is the extracted directory, and `previous` holds copies of the databases that are being replaced.
    Afterwards, `kept` describes what was carried over, and `warnings` what may be lost."""

    backup: Path
    previous: Path
    clock: Clock
    kept: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    _nodes: Collection[Node] = ()
    _suspensions: Mapping[str, bytes] = field(default_factory=dict)
    _expelled: Collection[str] = ()

    async def carry_over(self, saved: Mapping[str, bytes], registry: Mapping[str, bytes]) -> dict[str, bytes]:
        """Update the backup's extracted files with the sanctions that third parties got after it was made.

        `saved` has the entries of the cluster's store as of the backup, and `registry` has its current entries. Returns
        the entries to replace or add in `saved`. Raises Unavailable if the backup cannot be changed."""
        later = {**await self._read_previous(), **registry}
        self._nodes = _nodes(later)
        self._suspensions = {key: value for key, value in later.items() if key.startswith(suspensions.PREFIX)}
        self._expelled = await self._carry_over_registrations()
        if (self.backup / REPLICATED_FILE).exists():
            stored = await self._keys(self.backup / REPLICATED_FILE)
            await write_values(self.backup / REPLICATED_FILE, self.clock, self._changed_keys(stored))
        if (self.backup / SQLITE_FILE).exists():
            async with SqliteRegistry(self.backup / SQLITE_FILE, self.clock) as file:
                if nodes := self._changed_nodes((await file.read()).nodes):
                    await file.put_all(nodes)
            stored = await self._keys(self.backup / suspensions.FILE)
            await write_values(self.backup / suspensions.FILE, self.clock, self._missing_suspensions(stored))
        return self._changed_keys(saved) if saved else {}

    def _changed_keys(self, values: Mapping[str, bytes]) -> dict[str, bytes]:
        nodes = {NODES_PREFIX + node.id: node for node in self._changed_nodes(_nodes(values))}
        records = {key: _record(node, values.get(key)) for key, node in nodes.items()}
        return records | self._missing_suspensions(values)

    def _changed_nodes(self, nodes: Collection[Node]) -> list[Node]:
        changed = {}
        for node, what in keep_distrust(nodes, self._nodes, suspended_owners(self._suspensions), labels=True):
            changed[node.id] = node
            self._keep(what)
        for node in nodes:
            if node.id in self._expelled:
                changed[node.id] = replace(changed.get(node.id, node), intent=Intent.REMOVE, by_owner=False)
        if not self._nodes and any(node.is_third_party for node in nodes) and _UNKNOWN not in self.warnings:
            self.warnings.append(_UNKNOWN)
        return list(changed.values())

    def _missing_suspensions(self, values: Mapping[str, bytes]) -> dict[str, bytes]:
        missing = {key: value for key, value in self._suspensions.items() if key not in values}
        for owner in sorted(suspended_owners(missing)):
            self._keep(f"the suspension of {owner}")
        return missing

    def _keep(self, what: str) -> None:
        if what not in self.kept:
            self.kept.append(what)

    async def _read_previous(self) -> dict[str, bytes]:
        """Read the nodes and suspensions of the state that is being replaced, as entries of a key-value store. The most
        recently modified file wins, because a move to another registry may have left an outdated file behind."""
        files = [self.previous / name for name in FILES if name != queries.FILE]
        values: dict[str, bytes] = {}
        for file in sorted(filter(Path.exists, files), key=_changed_at):
            try:
                if file.name == SQLITE_FILE:
                    async with SqliteRegistry(file, self.clock) as registry:
                        nodes = (await registry.read()).nodes
                    values |= {NODES_PREFIX + node.id: _record(node, None) for node in nodes}
                elif file.name == copy.FILE:
                    values |= await copy.values_of(file, PREFIXES)
                elif file.name == suspensions.FILE:
                    # Skip the suspensions that the backup's copy of this file has too. They may be outdated, because a
                    # move to another registry leaves the file behind.
                    saved = await self._keys(self.backup / file.name)
                    values |= dict((await self._keys(file)).items() - saved.items())
                else:
                    values |= await self._keys(file)
            except Unavailable as error:
                self.warnings.append(f"later decisions about third parties may be lost: {error}")
        return values

    async def _carry_over_registrations(self) -> set[str]:
        """Copy into the backup the bans from the registration page, and end the volunteers' registrations there that
        were ended after it was made. Returns the node ids of those registrations."""
        if not (self.previous / queries.FILE).exists():
            return set()
        try:
            async with queries.Store(self.previous / queries.FILE) as store:
                decisions = await store.transact(queries.decisions)
        except Unavailable as error:
            self.warnings.append(f"the bans of the registration page are the backup's: {error}")
            return set()
        now = self.clock.now()

        def adopt(db: sqlite3.Connection) -> set[str]:
            for subject in queries.adopt_bans(db, decisions):
                self._keep(f"the ban of {subject} from registering")
            ended = queries.adopt_endings(db, decisions, now)
            for registration in ended:
                self._keep(f"the end of the registration of {registration.url}")
            return {each.node_id for each in ended if each.node_id is not None}

        async with queries.Store(self.backup / queries.FILE) as store:
            return await store.transact(adopt)

    async def _keys(self, file: Path) -> dict[str, bytes]:
        return await read_values(file, self.clock, *PREFIXES)


def _changed_at(database: Path) -> float:
    return max(path.stat().st_mtime for path in database.parent.glob(f"{database.name}*"))


def _nodes(values: Mapping[str, bytes]) -> list[Node]:
    nodes = []
    for key, value in values.items():
        if key.startswith(NODES_PREFIX):
            with suppress(Malformed):  # skip an invalid record, as the gateways do
                nodes.append(read_record(value, node_id=key.removeprefix(NODES_PREFIX), version=0))
    return nodes


def _record(node: Node, former: bytes | None) -> bytes:
    """Serialise a node as a registry record. The `agent` field, which names the Consul agent that holds the node's
    service, is copied from the node's `former` record."""
    return write_record(node, json.loads(former or b"{}").get("agent")).encode()
