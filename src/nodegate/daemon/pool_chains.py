"""Remembers which blockchain each pool is on. The records are kept in a file across restarts, and shared with the other
gateways of a cluster."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Literal

from pydantic import BaseModel, ConfigDict, ValidationError

from nodegate.base.files import kept
from nodegate.base.files.private import set_aside
from nodegate.errors import Unavailable
from nodegate.health.facts import ReconcileFacts

log = logging.getLogger("nodegate.daemon")

MAX_FORMER_POOLS = 1000
"""The maximum number of removed pools whose chains are remembered. They are kept because service discovery may list no
nodes for a while, and limited because it may keep producing new pool names."""


class ChainRecord(BaseModel):
    """The blockchain that a pool is on. `since` is when that was recorded, in epoch seconds. `configured` is True if an
    operator set the chain, and False if it was taken from the pool's nodes."""

    model_config = ConfigDict(frozen=True, allow_inf_nan=False)

    chain: str
    since: float
    configured: bool = False

    @property
    def precedence(self) -> tuple[bool, float, str]:
        """The sort key by which all gateways pick the same one of two conflicting records; the greatest wins.

        A chain set by an operator beats one taken from the nodes. Of two set by operators, the newer wins. Of two taken
        from the nodes, the older wins."""
        if self.configured:
            return True, self.since, self.chain
        return False, -self.since, self.chain


class _Document(BaseModel):
    """The pools' chains, as stored on disk and published to other gateways. The keys of `pools` are `POOL/KIND`,
    because each kind of node names chains in its own way."""

    version: Literal[1]
    pools: dict[str, ChainRecord]


class ChainMemory:
    """Remembers which blockchain each pool is on, in a file and across the cluster.

    Attributes:

    - `peers` returns the other gateways' records, or None until they have been read.
    - `faults` says why the file cannot be written. The chains still apply from memory.
    - `conflicts` describes the pools that another gateway has configured with a different chain."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._records: dict[str, ChainRecord] = {}
        self._saved: dict[str, ChainRecord] = {}
        self._configured: set[str] = set()
        self.peers: Callable[[], Mapping[str, bytes] | None] = dict
        self.faults: tuple[str, ...] = ()
        self.conflicts: tuple[str, ...] = ()

    def load(self) -> None:
        """Read the pools' saved chains from disk; blocks. An unreadable file is renamed, and the pools then take their
        chains from their nodes again."""
        try:
            if document := kept.load(self._file, _Document.model_validate_json):
                self._saved = document.pools
                self._records = dict(self._saved)
        except (Unavailable, ValidationError) as error:
            why = f"{self._file} is damaged, or of a later version"
            if isinstance(error, Unavailable):
                why = str(error)
            log.error("%s; pools without the setting `chain` take the chain of most of their nodes", why)
            with suppress(OSError):
                set_aside(self._file)

    def recall(self, kinds: Mapping[str, str]) -> dict[str, str]:
        """Merge the other gateways' records, and return each pool's remembered chain. `kinds` maps the names of the
        current pools to their kinds."""
        keys = {pool: _key(pool, kind) for pool, kind in kinds.items()}
        for document in (self.peers() or {}).values():
            theirs = _peer_records(document)
            for key in theirs.keys() & keys.values():
                if key not in self._records or theirs[key].precedence > self._records[key].precedence:
                    self._put(key, theirs[key])
        return {pool: self._records[key].chain for pool, key in keys.items() if key in self._records}

    def learn(self, facts: ReconcileFacts, kinds: Mapping[str, str]) -> None:
        """Record each pool's chain from the health evaluation in `facts`.

        A chain from the settings is recorded only once a node is on it, so that a corrected typo leaves no trace. It is
        also recorded only once per run, so that gateways with different settings do not keep overwriting each other."""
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
                # Date the new record after the known one, so that it wins even if that came from a gateway whose clock
                # is ahead.
                since = facts.now if known is None else max(facts.now, known.since + 1)
                self._put(key, ChainRecord(chain=view.chain, since=since, configured=True))
        self.conflicts = tuple(conflicts)
        if len(self._records) > MAX_FORMER_POOLS:
            present = {_key(pool, kind) for pool, kind in kinds.items()}
            for key in [key for key in self._records if key not in present][:-MAX_FORMER_POOLS]:
                del self._records[key]

    def document(self) -> bytes | None:
        """The chains of all pools as a JSON document; None if none is known."""
        if not self._records:
            return None
        return _Document(version=1, pools=self._records).model_dump_json().encode()

    async def save(self) -> None:
        """Write the file if it is out of date. A failure is reported in `faults`, and the next call retries."""
        records = dict(self._records)
        if records == self._saved or (document := self.document()) is None:
            return
        try:
            await asyncio.to_thread(kept.keep, self._file, document)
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
