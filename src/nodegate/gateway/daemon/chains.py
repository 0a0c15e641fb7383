"""Each pool's chain, persisted in a file across restarts and shared in a per-gateway record across the cluster."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Literal

from pydantic import BaseModel, ConfigDict, ValidationError

from nodegate.common.errors import Unavailable
from nodegate.common.systemfile.kept import keep
from nodegate.common.systemfile.private import read_private, set_aside
from nodegate.core.facts import ReconcileFacts

log = logging.getLogger("nodegate.daemon")

MAX_FORMER_POOLS = 1000
"""Maximum number of removed pools to remember: a node source may be empty for a while, or keep inventing names."""


class ChainRecord(BaseModel):
    """A pool's chain, since when it has it (seconds since the epoch), and whether an operator set it."""

    model_config = ConfigDict(frozen=True, allow_inf_nan=False)

    chain: str
    since: float
    configured: bool = False

    @property
    def precedence(self) -> tuple[bool, float, str]:
        """The sort key for merging records, the same on all gateways. The greatest wins: the most recently configured
        chain, else the earliest elected one."""
        if self.configured:
            return True, self.since, self.chain
        return False, -self.since, self.chain


class _Document(BaseModel):
    """The file, and a gateway's record in the cluster. Keys are `POOL/KIND`: each kind names chains in its own way."""

    version: Literal[1]
    pools: dict[str, ChainRecord]


class ChainMemory:
    """The chains of all pools. `peers` returns the peers' documents, or None before the first sync. `faults` explains
    why the file cannot be written; the chains stay active in memory. `conflicts` lists the pools that a peer has
    configured differently."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._records: dict[str, ChainRecord] = {}
        self._saved: dict[str, ChainRecord] = {}
        self._configured: set[str] = set()
        self.peers: Callable[[], Mapping[str, bytes] | None] = dict
        self.faults: tuple[str, ...] = ()
        self.conflicts: tuple[str, ...] = ()

    def load(self) -> None:
        """Read the file; blocks. An unreadable file is set aside, and its pools elect their chains again."""
        try:
            if (text := read_private(self._file)) is not None:
                self._saved = _Document.model_validate_json(text).pools
                self._records = dict(self._saved)
        except (Unavailable, ValidationError) as error:
            why = f"{self._file} is damaged, or of a later version"
            if isinstance(error, Unavailable):
                why = str(error)
            log.error("%s; pools without the setting `chain` take the chain of most of their nodes", why)
            with suppress(OSError):
                set_aside(self._file)

    def recall(self, kinds: Mapping[str, str]) -> dict[str, str]:
        """The chains of the pools with these `kinds`, by pool, after merging the other gateways' records."""
        keys = {pool: _key(pool, kind) for pool, kind in kinds.items()}
        for document in (self.peers() or {}).values():
            theirs = _peer_records(document)
            for key in theirs.keys() & keys.values():
                if key not in self._records or theirs[key].precedence > self._records[key].precedence:
                    self._put(key, theirs[key])
        return {pool: self._records[key].chain for pool, key in keys.items() if key in self._records}

    def learn(self, facts: ReconcileFacts, kinds: Mapping[str, str]) -> None:
        """Record the pools' chains from the evaluated `facts`. A configured chain is recorded only when a node is on
        it, so a corrected typo leaves no trace, and only once per run, so gateways with different settings do not
        flap."""
        conflicts = []
        for pool, view in facts.health.pools.items():
            if view.chain is None:
                continue
            key = _key(pool, kinds[pool])
            known = self._records.get(key)
            if facts.settings.pool(pool).chain is None:
                if known is None:
                    self._put(key, ChainRecord(chain=view.chain, since=facts.now))
            elif known is not None and known.configured and known.chain == view.chain:
                self._configured.add(key)
            elif known is not None and key in self._configured:
                conflicts.append(
                    f"pool {pool} is set to chain {view.chain!r} here, and to {known.chain!r} on another gateway"
                )
            elif _has_node_on(view.chain, pool, facts):
                self._configured.add(key)
                # The new record must win even if the other gateway's clock is ahead.
                since = facts.now if known is None else max(facts.now, known.since + 1)
                self._put(key, ChainRecord(chain=view.chain, since=since, configured=True))
        self.conflicts = tuple(conflicts)
        if len(self._records) > MAX_FORMER_POOLS:
            present = {_key(pool, kind) for pool, kind in kinds.items()}
            for key in [key for key in self._records if key not in present][:-MAX_FORMER_POOLS]:
                del self._records[key]

    def document(self) -> bytes | None:
        """All records as JSON; None without any."""
        if not self._records:
            return None
        return _Document(version=1, pools=self._records).model_dump_json().encode()

    async def save(self) -> None:
        """Write the file if it is out of date. A failure is reported in `faults`, and the next call retries."""
        records = dict(self._records)
        if records == self._saved or (document := self.document()) is None:
            return
        try:
            await asyncio.to_thread(keep, self._file, document)
        except Unavailable as error:
            self.faults = (str(error),)
        else:
            self._saved = records
            self.faults = ()

    def _put(self, key: str, record: ChainRecord) -> None:
        if key not in self._records or self._records[key].chain != record.chain:
            log.info("pool %s is on chain %r", key.partition("/")[0], record.chain)
        self._records[key] = record


def _key(pool: str, kind: str) -> str:
    return f"{pool}/{kind}"


def _has_node_on(chain: str, pool: str, facts: ReconcileFacts) -> bool:
    health_by_node = facts.health.nodes
    return any(node.pool == pool and health_by_node[node.id].chain == chain for node in facts.inventory.nodes)


@lru_cache(maxsize=64)
def _peer_records(document: bytes) -> Mapping[str, ChainRecord]:
    try:
        return _Document.model_validate_json(document).pools
    except ValidationError:
        log.warning("another gateway's record of its pools' chains cannot be read, and is ignored")
        return {}
