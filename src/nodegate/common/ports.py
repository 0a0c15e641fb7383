"""Interfaces to everything external: node kinds, node sources, registries, the cluster store and the clock. Pure."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Collection, Generator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol, runtime_checkable

from nodegate.common.model import (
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
    """Defaults and conventions of a node kind: an adapter's optional attribute `conventions`.

    `port` is the default port (None: there is none), `headers` are those that every client library sends. `policy` is
    the shipped policy as package and file name (None: that of `http`); with `guarded` it is active unless a pool's
    settings say otherwise.

    Three sets of probe options: `examination` for the thorough check when an owner registers a node; `single_question`
    to make the first request a sufficient liveness check, since Consul's checks send no other; `proof_of_work` to test
    whether the node offers remote proof of work (None: not applicable). A fourth, `brief_probe`, leaves out the node's
    software, peers and sync flag, which an idle pool reads less often.

    `label` is the kind's name for owners (empty: the kind itself). `peers` shows operators where to manage peers if
    the node's API cannot. `closed` explains what it may mean when a node closes connections without a response.

    `finality_depth` is the kind's default for the pool setting of that name.
    """

    port: int | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    policy: tuple[str, str] | None = None
    guarded: bool = False
    examination: Mapping[str, Scalar] = field(default_factory=dict)
    single_question: Mapping[str, Scalar] = field(default_factory=dict)
    proof_of_work: Mapping[str, Scalar] | None = None
    label: str = ""
    peers: str = ""
    closed: str = ""
    finality_depth: int | None = None
    brief_probe: Mapping[str, Scalar] = field(default_factory=dict)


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
        """Options that spare this node useless requests, after a successful probe; may be empty. They apply for an
        hour, and options in the node's record take precedence."""
        ...


@runtime_checkable
class BlockReader(Protocol):
    """Optional adapter capability: read block hashes, for fork detection and finality."""

    def blocks(
        self, node: Node, heights: Sequence[int]
    ) -> Generator[tuple[Question, ...], tuple[Answer, ...], BlockReport]:
        """A generator that yields requests, receives one response for each, and returns the node's hashes at `heights`.

        A failed request has a response with status 0. Leave out the heights that the node lacks: an error is no
        evidence of a fork. On a chain with finality, set `finalized`, and include that block and the node's head in
        `hashes`. The node's options include the learned ones. An exception is logged, and leaves the node uncompared.
        """
        ...


class NodeSource(Protocol):
    """Service discovery beside the registry: a file, a DNS name, a cluster's API. Read-only; loaded from the entry
    point group `nodegate.sources`, where the name is the URL scheme.

    The constructor takes the `SourceSettings` of one of `[[sources]]`, and raises ValueError for a bad URL or option.
    A source may set the attribute `reuses_addresses = True` if other workloads get a delisted node's address. Such a
    node then gets no more traffic, even if it was the last one.
    """

    options: Collection[str]
    """The keys accepted besides `url`, `pool` and `kind`."""

    def lists(self) -> AsyncGenerator[Sequence[Mapping[str, object]], None]:
        """Yield the complete node list: after each change, and at least once a minute. Empty means no nodes.

        Each node has the fields that an operator could write (`url`, `id`, `kind`, `weight`…); values may be strings.
        `pool` and `kind` default to the settings, and a kind given nowhere is detected by probing. `key` must never
        come from people who may not read the gateway's files. Use intent `drain` for nodes that are terminating. For
        an invalid node, give its `id` and the reason as `fault`.

        Any exception means that the nodes are unknown: the last list stays active, and `lists` is called again.
        Built-in sources raise a NodegateError with a message for the operator.
        """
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
    """One key. `version` is the compare-and-set token, never reused for the key. `flags` is a number chosen by the
    writer, if the store supports it."""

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
    """Keys by name, and the index to wait on, which is at least 1. `fresh` is False for a read without a leader."""

    entries: Mapping[str, Entry]
    index: int
    fresh: bool = True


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
    """The clock for times that HAProxy or other gateways read: the system's time. A clock that smooths time corrections
    provides it as its attribute `system`."""
    return getattr(clock, "system", clock)


def retention_time(clock: Clock) -> Instant:
    """The current time for deciding which stored data is old enough to delete. A clock that may be wrong provides a
    safe time through its method `confirmed`."""
    system = system_clock(clock)
    return getattr(system, "confirmed", system.now)()


def clock_error(clock: Clock) -> int:
    """The whole seconds by which `clock` is ahead of the system's time."""
    return round(clock.now() - system_clock(clock).now())
