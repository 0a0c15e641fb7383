"""Interfaces to everything external: node kinds, node sources, registries, the cluster store and the clock.

`channels` has the base class of alert channels."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Collection, Generator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol, runtime_checkable

from nodegate.model import (
    Answer,
    BlockReport,
    Criteria,
    Instant,
    Inventory,
    Node,
    Question,
    Reading,
    Scalar,
    Seconds,
    Traffic,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Conventions:
    """Defaults and conventions of a node kind. A kind's adapter may provide them as its attribute `conventions`."""

    port: int | None = None
    """The default port of the kind's nodes; None if there is none."""
    headers: Mapping[str, str] = field(default_factory=dict)
    """The request headers that every client library for this kind sends."""
    policy: tuple[str, str] | None = None
    """The kind's shipped policy, as a package and a file name; None to use the policy of the kind `http`."""
    guarded: bool = False
    """Whether the shipped policy is active in pools whose settings do not choose a policy."""
    examination: Mapping[str, Scalar] = field(default_factory=dict)
    """Probe options for the thorough check when a third party registers a node."""
    single_question: Mapping[str, Scalar] = field(default_factory=dict)
    """Probe options that make the probe's first request a sufficient liveness check. Consul's checks send only that
    request."""
    proof_of_work: Mapping[str, Scalar] | None = None
    """Probe options that test whether a node offers remote proof of work; None if the kind has no such service."""
    label: str = ""
    """The kind's name as shown to node owners; empty to show the kind's id."""
    peers: str = ""
    """A hint for operators on where to manage a node's peers, if the node's API cannot do that."""
    wrong_port: str = ""
    """The message with which the probe fails if it recognises a node at a port without its API. Detection shows it in
    place of all other kinds' failures."""
    finality_depth: int | None = None
    """The kind's default for the pool setting `finality_depth`."""
    brief_probe: Mapping[str, Scalar] = field(default_factory=dict)
    """Probe options that skip reading the node's software, peers and sync flag. An idle pool reads these less often."""


class Adapter(Protocol):
    """A node kind: builds probe requests and parses the responses. Pure; loaded from the entry point group
    `nodegate.protocols`, where the name is the kind."""

    kind: str
    traffic: Traffic
    criteria: Criteria
    """The kind's default health criteria; a pool's settings override them field by field."""

    def faults(self, node: Node) -> tuple[str, ...]:
        """Validate the node's options: one sentence per error, starting with the option's name."""
        ...

    def ask(self, node: Node, answers: tuple[Answer, ...]) -> tuple[Question, ...]:
        """The next requests, given the responses so far; empty when the probe is complete.

        First called with no responses. The caller appends them in order and calls again, so an adapter can
        fall back (from a batch to single calls, say) without keeping state.
        """
        ...

    def read(self, node: Node, answers: tuple[Answer, ...]) -> Reading:
        """Parse the responses into a reading. A missing, null or ill-typed field never counts as healthy.

        Raises Malformed, naming the field, for an invalid response.
        """
        ...


@runtime_checkable
class Learner(Protocol):
    """Optional adapter capability: learn from a node's responses which requests to skip."""

    def learned(self, node: Node, answers: tuple[Answer, ...]) -> Mapping[str, Scalar]:
        """Derive probe options from the responses to a successful probe, so that later probes skip requests that are
        useless for this node. The result may be empty. The options apply for an hour, and the node's configured options
        take precedence."""
        ...


@runtime_checkable
class BlockReader(Protocol):
    """Optional adapter capability: read block hashes, for fork detection and finality."""

    def blocks(
        self, node: Node, heights: Sequence[int]
    ) -> Generator[tuple[Question, ...], tuple[Answer, ...], BlockReport]:
        """Read a node's block hashes at `heights`. This generator yields requests, is sent one response for each, and
        returns a report. A failed request gets a response with status 0.

        Leave out the heights that the node lacks, because an error is no evidence of a fork. On a chain with finality,
        set the report's `finalized`, and include that block and the node's head in its `hashes`.

        `node.options` includes the options that the adapter has learned from earlier probes. If the generator raises,
        the exception is logged and the node is left out of the comparison."""
        ...


class SourceSettings(Protocol):
    """One `[[sources]]` table of nodegate.toml."""

    @property
    def url(self) -> str: ...

    @property
    def scheme(self) -> str: ...

    @property
    def pool(self) -> str: ...

    @property
    def kind(self) -> str | None: ...

    @property
    def options(self) -> Mapping[str, Scalar | list[Scalar]]:
        """The keys besides `url`, `pool`, `kind` and `ownership`."""


class NodeSource(Protocol):
    """A read-only source of nodes in addition to the registry, such as a file, a DNS name or a cluster's API. It is
    loaded from the entry point group `nodegate.sources`, where its name is the URL scheme.

    The constructor takes the `SourceSettings` of one `[[sources]]` table, and raises ValueError for a bad URL or
    option.

    Set the attribute `reuses_addresses = True` if other workloads may take over the address of a node that is no longer
    listed. Such a node then gets no more traffic, even if it was the last one. Exempt are those whose ids are in the
    attribute `orphans`, which have just left the list but may still run."""

    options: Collection[str]
    """The keys accepted besides `url`, `pool` and `kind`."""

    def lists(self) -> AsyncGenerator[Sequence[Mapping[str, object]], None]:
        """Yield the complete list of nodes after each change, and at least once a minute. An empty list means that
        there are no nodes.

        Each node is a mapping with the fields of `[[nodes]]`, such as `url`, `id`, `kind` and `weight`. Values may be
        strings.

        - `pool` and `kind` default to the source's settings. If neither has a kind, it is detected by probing.
        - Never take `key` from people who may not read the gateway's files, because it can name any such file.
        - Give a node that is terminating the intent `drain`.
        - For an invalid node, give its `id`, and the reason as `fault`.

        Any exception means that the nodes are unknown: the last list stays active, and `lists` is called again.
        Built-in sources raise a NodegateError with a message for the operator."""
        ...


class Registry(Protocol):
    """Where nodes are declared. All methods raise Unavailable when the store cannot be reached or read;
    an unreachable store is never an empty inventory."""

    async def read(self) -> Inventory:
        """Read all nodes. The inventory's index is at least as high as any node's version."""
        ...

    async def changed(self, after: int) -> int:
        """Wait until the index differs from `after`, then return the new index. May be cancelled."""
        ...

    async def put(self, node: Node) -> Node:
        """Create or replace by compare-and-set, atomically: the write happens only if the stored record's
        version equals `node.version` (0: there must be none). Returns the node with its new version.

        Raises Conflict when the version differs; nothing is written then.
        """
        return (await self.put_all([node]))[0]

    async def put_all(self, nodes: Sequence[Node]) -> tuple[Node, ...]:
        """Like `put`, but atomic for all nodes: if it raises, none is written."""
        ...

    async def delete(self, node_id: str, version: int) -> None:
        """Delete by compare-and-set. Raises NotFound when there is no such record, Conflict when its
        version differs, Refused for a node that the registry does not own."""
        ...


@dataclass(frozen=True, slots=True)
class Entry:
    """One entry of the cluster's key-value store. `version` is the compare-and-set token, and is never reused for the
    same key. `flags` is a number that the writer has attached, if the store supports that."""

    key: str
    value: bytes
    version: int
    flags: int = 0


def version_of(entry: Entry | None) -> int:
    """The version that a compare-and-set must expect to replace `entry`: 0 for a key that does not exist."""
    if entry is None:
        return 0
    return entry.version


@dataclass(frozen=True, slots=True, kw_only=True)
class Listing:
    """The result of listing keys in the cluster's key-value store."""

    entries: Mapping[str, Entry]
    """The entries, by key."""
    index: int
    """The store's change index, at least 1. Pass it to `KeyValues.below` to wait for the next change."""
    fresh: bool = True
    """False if the store had no leader, so that the entries may be outdated."""


MAX_BLOCKING_WAIT = Seconds(60.0)


class KeyValues(Protocol):
    """The key-value store shared by a cluster. All methods raise Unavailable when it cannot be reached."""

    async def get(self, key: str) -> Entry | None:
        """The key's current entry, None if it does not exist."""
        ...

    async def below(
        self, prefix: str, *, index: int | None = None, wait: Seconds = MAX_BLOCKING_WAIT
    ) -> Listing:
        """List the keys with `prefix`. With `index`, first block until one of them changes, for at most `wait`."""
        ...

    async def put(self, key: str, value: bytes, *, version: int | None = None) -> int:
        """Write the key if its version is `version` (0: it must not exist; None: unconditionally).

        Returns the new version. Raises Conflict when the version differs; nothing is written then.
        """
        ...

    async def delete(self, key: str, *, version: int | None = None) -> None:
        """Delete the key if its version is `version`. Raises NotFound if it is missing, Conflict on a mismatch."""
        ...


class Clock(Protocol):
    """The time source for code that is not pure."""

    def now(self) -> Instant:
        """Seconds since the epoch, never stepping back within one process."""
        ...


def system_clock(clock: Clock) -> Clock:
    """The clock with the system's real time, for timestamps that HAProxy or other gateways read. This is `clock.system`
    if `clock` smooths out time corrections, and otherwise `clock` itself."""
    return getattr(clock, "system", clock)


def retention_time(clock: Clock) -> Instant:
    """The time to use when deciding which stored data is old enough to delete. If the system clock has a method
    `confirmed`, that is used: it returns a time that has certainly passed, even if the clock has jumped ahead."""
    system = system_clock(clock)
    return getattr(system, "confirmed", system.now)()


def clock_error(clock: Clock) -> int:
    """The whole seconds by which `clock` is ahead of the system's time."""
    return round(clock.now() - system_clock(clock).now())
