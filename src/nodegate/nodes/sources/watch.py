"""Source watch: follows one source, and keeps its last good list while it fails."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Container, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from functools import partial
from hashlib import sha256
from pathlib import Path

from nodegate.base.doubling import doubled
from nodegate.base.files.private import read_private, write_private
from nodegate.base.text.redaction import shown_url, without_secrets
from nodegate.errors import BadDocument, NodegateError
from nodegate.model import Instant, Intent, Node, Source, SourceState, Status
from nodegate.nodes.probe.detect import kind_of
from nodegate.nodes.records.node import TextNodeDocument, new_node, read_record, write_record
from nodegate.nodes.records.pools import LAST_NODE_GRACE_SECONDS, StatusOf, still_needed
from nodegate.ports import Clock, NodeSource
from nodegate.settings.registry import SourceSettings
from nodegate.store.losses import format_ids
from nodegate.store.saver import Saver

log = logging.getLogger("nodegate.sources")

LIST_TIMEOUT = 90.0
"""A discovery source is restarted if it yields no list of nodes for this many seconds. Sources must yield one at least
every minute, even without a change."""
FIRST_LIST_TIMEOUT = 5.0
"""Seconds that startup waits for a source. Until it responds, the previous run's list is active."""
MIN_RETRY_DELAY = 0.5
MAX_RETRY_DELAY = 15.0
"""The delay before a failed discovery source is retried doubles from `MIN_RETRY_DELAY` up to this many seconds."""
SAVE_INTERVAL = 60.0
"""Seconds between saves of a discovery source's node list while it is unchanged. Saving it again records that it is
still current, so that the next start knows its age."""
DETECT_INTERVAL = 1.0
"""Seconds between probes of nodes whose kind is unknown."""
MAX_ERRORS_SHOWN = 3
"""The most errors about unusable nodes that are shown per discovery source. Further ones are only counted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceList:
    """The nodes of one discovery source, and the source's state.

    - `nodes` is the last good list, which the source last confirmed at `read_at` (None: never).
    - `faults` are error messages about unusable nodes. `error` says why the source cannot be read now.
    - `emptied` is True if the source lists no node, and no operator has confirmed that yet.
    - `kindless` has the URLs of nodes whose kind is not detected yet, by pool.
    - `parsed` caches each validated node with the fields that it was built from.

    Three fields track nodes that the source no longer lists:
    - `outgoing` has the ids of those that keep serving until a listed node is healthy.
    - `ended` has those that are kept, serving or drained, because they were the last of their pool.
    - `gone` has those whose IP address was recently released, and may now belong to something else.

    `ended` and `gone` map each id to the time at which the node disappeared.
    """

    name: str
    nodes: tuple[Node, ...] = ()
    read_at: Instant | None = None
    faults: tuple[str, ...] = ()
    error: str = ""
    emptied: bool = False
    kindless: Mapping[str, Sequence[str]] = field(default_factory=dict)
    ended: Mapping[str, Instant] = field(default_factory=dict)
    gone: Mapping[str, Instant] = field(default_factory=dict)
    outgoing: frozenset[str] = frozenset()
    parsed: Mapping[str, tuple[Mapping[str, object], Node]] = field(default_factory=dict, repr=False)

    @property
    def state(self) -> SourceState:
        return SourceState(url=self.name, nodes=len(self.nodes), read_at=self.read_at, error=self.error)


def update_list(
    before: SourceList,
    found: Sequence[Mapping[str, object]],
    now: Instant,
    settings: SourceSettings,
    kinds: Mapping[str, str] | None = None,
    *,
    reuses_addresses: bool = False,
    orphans: Container[str] = (),
    status_of: StatusOf = lambda node: Status.DOWN,
) -> SourceList:
    """Return a discovery source's new state after it has listed the nodes `found`. Pure.

    A node without a kind gets its pool's kind from `kinds`, or else the kind of the pool's previous nodes. A node whose
    entry has become invalid keeps its previous definition.

    A node that is no longer listed may keep serving until a listed node of its pool is healthy, but only for
    `LAST_NODE_GRACE_SECONDS` if the pool has no listed node. If the source `reuses_addresses`, as Docker and Kubernetes
    do, it is drained at once instead, unless its id is in `orphans`: those have left the list without stopping.
    """
    known = {node.id: node for node in before.nodes}
    kinds = {**{node.pool: node.kind for node in before.nodes}, **(kinds or {})}
    defaults = _defaults(settings)
    nodes: list[Node] = []
    faults: list[str] = []
    kindless: dict[str, list[str]] = {}
    parsed: dict[str, tuple[Mapping[str, object], Node]] = {}
    for each in found:
        name = str(each.get("id") or each.get("url"))
        file = f"{before.name}: node {name if each.get('id') else shown_url(name)}"
        fields = {**defaults, **each, **_overrides(settings)}
        fields.setdefault("kind", kinds.get(str(fields["pool"])))
        try:
            if "fault" in fields:
                raise BadDocument.at(file, str(fields["fault"]))
            if fields["kind"] is None and "url" in fields:
                kindless.setdefault(str(fields["pool"]), []).append(str(fields["url"]))
                raise BadDocument.at(file, "its kind has not been detected yet; set `kind` to skip detection")
            entry = before.parsed.get(name)
            # Validate only new and changed nodes, because validating thousands takes a second.
            if entry is None or entry[0] != fields:
                node = new_node(fields, file=file, model=TextNodeDocument)
                entry = fields, replace(node, source=Source.DISCOVERED)
        except BadDocument as error:
            faults.append(str(error.faults[0]))
            previous = known.get(name)
            if previous is not None and (not reuses_addresses or previous.url == fields.get("url")):
                nodes.append(previous)
        else:
            parsed[name] = entry
            nodes.append(entry[1])
    listed = {node.id for node in nodes}
    delisted = [node for node in before.nodes if node.id not in listed]
    gone = {
        name: at
        for name, at in before.gone.items()
        if name not in listed and now - at < LAST_NODE_GRACE_SECONDS
    }
    emptied = not (nodes or reuses_addresses) and any(node.intent is not Intent.DRAIN for node in delisted)
    pools = {node.pool for node in nodes}
    since = {node.id: before.ended.get(node.id, now) for node in delisted if node.pool not in pools}
    recent = [node for node in delisted if now - since.get(node.id, now) < LAST_NODE_GRACE_SECONDS]
    running = [
        node for node in recent if not reuses_addresses or node.id in orphans or node.id in before.outgoing
    ]
    outgoing = {node.id: node for node in ([] if emptied else still_needed(running, nodes, status_of))}
    if outgoing:
        names = format_ids(sorted(outgoing))
        faults.insert(
            0,
            f"{before.name}: no longer lists {names}, but they serve until a listed node is healthy, or you run "
            "`nodegate registry confirm`",
        )
    if reuses_addresses:
        gone = {node.id: now for node in delisted if node.id not in outgoing} | gone
        recent = [replace(node, intent=Intent.DRAIN) for node in recent]
    kept = {node.id: node for node in recent if node.intent is Intent.DRAIN and node.id in since} | outgoing
    nodes += kept.values()
    return SourceList(
        name=before.name,
        nodes=before.nodes if emptied else tuple(nodes),
        read_at=now,
        faults=truncate_errors(faults, before.name),
        emptied=emptied,
        kindless=kindless,
        ended={name: at for name, at in since.items() if name in kept},
        gone=gone,
        outgoing=frozenset(outgoing),
        parsed=parsed,
    )


def _defaults(settings: SourceSettings) -> dict[str, str]:
    """The default pool and kind for nodes that a discovery source lists without them."""
    defaults = {"pool": settings.pool}
    if settings.kind is not None:
        defaults["kind"] = settings.kind
    return defaults


def _overrides(settings: SourceSettings) -> dict[str, str]:
    """The node fields that a discovery source's settings force on all its nodes: the ownership, if it is set. This
    stops a list that a third party maintains from declaring its nodes trusted."""
    if settings.ownership is None:
        return {}
    return {"ownership": settings.ownership.value}


def truncate_errors(faults: Sequence[str], name: str) -> tuple[str, ...]:
    """The first errors of the source `name`, and a count of the others."""
    shown = list(faults[:MAX_ERRORS_SHOWN])
    if len(faults) > MAX_ERRORS_SHOWN:
        shown.append(f"{name}: {len(faults) - MAX_ERRORS_SHOWN} more nodes cannot be used")
    return tuple(shown)


class SourceWatch:
    """Follows one discovery source. The attribute `listed` has its current nodes, which are also saved in `directory`
    for the next start. The callback `changed` is called when `listed` changes, except if only its time of reading
    does."""

    def __init__(
        self,
        settings: SourceSettings,
        source: NodeSource,
        clock: Clock,
        directory: Path,
        kinds: Mapping[str, str] | None = None,
    ) -> None:
        """`kinds` maps pool names to the kinds that nodegate.toml sets for them. They apply to discovered nodes that
        have no kind."""
        self.listed = SourceList(name=without_secrets(settings.url))
        self.changed: Callable[[], None] = lambda: None
        self.status_of: StatusOf = lambda node: Status.DOWN
        self._settings = settings
        self._source = source
        self._clock = clock
        # The saved node list may contain API keys, so its file name must contain `inventory.json`: support bundles skip
        # such files.
        name = sha256(settings.model_dump_json().encode()).hexdigest()[:16]
        self._file = directory / f"{name}-inventory.json"
        self._saved_at = clock.now()
        self._saver = Saver(partial(asyncio.to_thread, self._save), clock)
        self._found: Sequence[Mapping[str, object]] | None = None
        self._kinds = dict(kinds or {})

    async def start(self) -> None:
        """Load the node list that the previous run has saved, then wait a few seconds at most for the source's first
        list."""
        await asyncio.to_thread(self._load)
        await self._follow(first=True)
        await self._detect_kinds()
        await self._saver.finish()

    async def run(self) -> None:
        """Follow the source and detect its nodes' kinds, until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._follow_forever())
                tasks.create_task(self._detect_forever())
        finally:
            await self._saver.finish()

    async def _detect_forever(self) -> None:
        while True:
            await asyncio.sleep(DETECT_INTERVAL)
            await self._detect_kinds()
            self._release_outgoing()

    def _release_outgoing(self) -> None:
        if self.listed.outgoing:
            updated = self._updated(self._found or (), self.listed.read_at or self._clock.now())
            if updated.outgoing != self.listed.outgoing:
                self._set(replace(updated, error=self.listed.error))

    async def _detect_kinds(self) -> None:
        """Probe the nodes of unknown kind; one that responds determines the kind for its pool."""
        for pool, urls in self.listed.kindless.items():
            if (kind := await kind_of(urls, self._clock)) is not None:
                log.info("%s: the nodes of pool %s are of kind %s", self.listed.name, pool, kind)
                self._kinds[pool] = kind
                at = self.listed.read_at or self._clock.now()
                self._set(replace(self._updated(self._found or (), at), error=self.listed.error))

    async def _follow_forever(self) -> None:
        delay = MIN_RETRY_DELAY
        while True:
            before = self.listed.read_at
            await self._follow()
            if self.listed.read_at != before:
                delay = MIN_RETRY_DELAY
            await asyncio.sleep(delay)
            delay = doubled(delay, limit=MAX_RETRY_DELAY)

    def confirm(self) -> tuple[str, ...]:
        """Stop using the nodes that the source no longer lists, but that were kept because its list is empty or has no
        healthy node. Return their ids."""
        listed = self.listed
        gone = tuple(node.id for node in listed.nodes if listed.emptied or node.id in listed.outgoing)
        if gone:
            self.listed = replace(listed, nodes=tuple(node for node in listed.nodes if node.id not in gone))
            updated = self._updated(self._found or (), listed.read_at or self._clock.now())
            self._set(replace(updated, error=listed.error))
        return gone

    async def _follow(self, *, first: bool = False) -> None:
        """Apply each node list that the source yields, until the source fails. With `first`, return after one list."""
        timeout = FIRST_LIST_TIMEOUT if first else LIST_TIMEOUT
        try:
            async with aclosing(self._source.lists()) as lists:
                while True:
                    async with asyncio.timeout(timeout):
                        found = await anext(lists)
                    self._apply(found)
                    if first:
                        return
        except StopAsyncIteration:
            self._fail("it has ended")
        except TimeoutError as error:
            self._fail(str(error) or f"no response within {timeout:g} s")
        except Exception as error:  # a plug-in may fail in any way
            self._fail(_describe_error(error))

    def _apply(self, found: Sequence[Mapping[str, object]]) -> None:
        now = self._clock.now()
        expired = any(now - since >= LAST_NODE_GRACE_SECONDS for since in self.listed.ended.values())
        if found == self._found and not self.listed.error and not expired:
            self.listed = replace(self.listed, read_at=now)
            if now - self._saved_at >= SAVE_INTERVAL:
                self._saver.schedule()
        else:
            self._set(self._updated(found, now))
            self._found = found

    def _updated(self, found: Sequence[Mapping[str, object]], now: Instant) -> SourceList:
        return update_list(
            self.listed,
            found,
            now,
            self._settings,
            self._kinds,
            reuses_addresses=getattr(self._source, "reuses_addresses", False),
            orphans=getattr(self._source, "orphans", ()),
            status_of=self.status_of,
        )

    def _fail(self, message: str) -> None:
        if message != self.listed.error:
            count = len(self.listed.nodes)
            log.warning("%s: %s; its last list stays active (%d nodes)", self.listed.name, message, count)
            self._set(replace(self.listed, error=message))

    def _set(self, listed: SourceList) -> None:
        if listed.nodes is not self.listed.nodes:
            self._saver.schedule()
        self.listed = listed
        self.changed()

    def _save(self) -> None:
        listed = self.listed
        self._saved_at = self._clock.now()
        saved = {"read_at": listed.read_at, "nodes": {node.id: write_record(node) for node in listed.nodes}}
        try:
            self._file.parent.mkdir(mode=0o700, exist_ok=True)
            write_private(self._file, json.dumps(saved))
        except (OSError, NodegateError) as error:
            log.warning("%s: cannot save its list for the next start: %s", listed.name, error)

    def _load(self) -> None:
        try:
            text = read_private(self._file)
            if text is not None:
                saved = json.loads(text)
                nodes = (
                    read_record(record, node_id=name, version=0) for name, record in saved["nodes"].items()
                )
                self.listed = replace(self.listed, nodes=tuple(nodes), read_at=Instant(saved["read_at"]))
        except (NodegateError, ValueError, KeyError, TypeError, AttributeError) as error:
            log.warning("%s: the list of an earlier run cannot be read: %s", self.listed.name, error)


def _describe_error(error: Exception) -> str:
    if isinstance(error, BadDocument) and len(error.faults) > 1:
        return f"{error.faults[0]} (and {len(error.faults) - 1} more)"
    text = " ".join(str(error).split())
    if text and isinstance(error, NodegateError | OSError):
        return text
    return f"{type(error).__name__}: {text}"
