"""Nodes as the registry declares them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from nodegate.base.text.spelling import says_no, says_third_party
from nodegate.base.times import Instant
from nodegate.model.routes import Route
from nodegate.model.usage import Provider

Scalar = str | int | float | bool

_PUBLIC_URL = re.compile(
    r"https://[^/:?]+\.(?!(?:local|localhost|internal|lan|home|arpa|svc|consul|test)\b)[a-z]+(?::443)?(?:[/?]|$)"
)

FEATURES_OPTION = "features"
"""The node option that declares features which a node does not report. Every kind accepts it."""

OWNER_LABEL = "volunteer"
"""The node label that names the owner of a third party's node. The owner is stored in a label and not in a field,
because gateways of every release can read labels."""

PROBATION_LABEL = "probation"
PROBATION_PASSED = "passed"
"""The value of the node label `probation` once a third party's node has passed its probation. Such a node is called
*established*. A third party's node without this value is on probation."""

WEBSOCKET_URL = "websocket_url"
"""The node option with a separate URL for WebSockets, which may contain the node's key too."""


class Intent(StrEnum):
    """A node's desired state, set by the operator and independent of its health."""

    SERVE = "serve"
    DRAIN = "drain"  # no new requests; those in flight finish
    REMOVE = "remove"  # drain, then delete the registry record after the last request


class Source(StrEnum):
    """Where a node is declared."""

    REGISTRY = "registry"
    FILE = "file"
    SERVICE = "service"  # a service that others registered in Consul
    DISCOVERED = "discovered"  # listed by one of `[[sources]]`
    COMPANION = "companion"  # derived from another node, to serve its gRPC API


class Ownership(StrEnum):
    """Whose node it is."""

    OWN = "own"
    PROVIDER = "provider"  # a service that the operator has chosen, and that may bill calls
    THIRD_PARTY = "third-party"  # a volunteer's, whose responses may be false


@dataclass(frozen=True, slots=True, kw_only=True)
class Secret:
    """A node's API key, as read from its file or environment variable. If reading fails, `fault` has the reason, and
    `value` keeps the last key that was read ("" if none)."""

    value: str = field(default="", repr=False)
    fault: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """One full node as the registry declares it."""

    id: str
    url: str
    """The node's API endpoint: scheme, host, port, path and query. `{key}` in it stands for the node's API key."""
    kind: str
    pool: str = "main"
    weight: int = 100
    """The load-balancing weight on HAProxy's scale, 0 to 256."""
    maxconn: int | None = None
    """The limit on concurrent requests; None for the pool's limit."""
    intent: Intent = Intent.SERVE
    tls_verify: bool = True
    options: Mapping[str, Scalar] = field(default_factory=dict)
    """Options that are specific to the node's kind (see `nodegate.kinds`)."""
    source: Source = Source.REGISTRY
    version: int = 0
    """The compare-and-set token: the registry's change index when this record last changed. It is 0 if the record is
    not stored."""
    address: str | None = None
    """A fixed IP address for probes and traffic; None to resolve the name in `url`. Third parties' nodes have one,
    because their owners could later point the name at the operator's own network."""
    tier: int = 1
    """The failover priority. A higher tier serves only when the lower ones have too few nodes."""
    ownership: Ownership | None = None
    """Whose node it is, if the operator has stated that. Base decisions on `effective_ownership`, which also covers
    nodes without a statement."""
    provider: Provider | None = None
    """The limits that an RPC provider sets for this node, if any."""
    labels: Mapping[str, str] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    """Headers that are added to each request. `{key}` in them stands for the node's API key."""
    key: str | None = field(default=None, repr=False)
    """Where to read the node's API key: `file:PATH` or `env:NAME`. Only a record inside the registry may hold the key
    itself."""
    secret: Secret = field(default_factory=Secret, repr=False)
    """The node's API key as last read. It is never shown."""
    by_owner: bool = False
    """True if the node's third-party owner has set `intent`. The owner may then change it again, until an operator sets
    an intent."""
    failing: str = ""
    """Why Consul's own health checks exclude the node from service; "" if they do not."""

    @property
    def declared_features(self) -> list[str]:
        return str(self.options.get(FEATURES_OPTION, "")).replace(",", " ").split()

    @property
    def effective_ownership(self) -> Ownership | None:
        """Whose node it is: the stated `ownership`, or else a guess from the node's other fields.

        Returns None if an API key is the only hint, because both own nodes and providers can have one. Such a node is
        still not a third party's, since the operator has chosen it."""
        if self.ownership is not None:
            return self.ownership
        # The registration page stores volunteers' nodes in the registry with a fixed IP address.
        if self.address is not None and self.source is Source.REGISTRY:
            return Ownership.THIRD_PARTY
        if self.has_third_party_labels:
            return Ownership.THIRD_PARTY
        if self.provider is not None:
            return Ownership.PROVIDER
        if self.key is not None:
            return None
        return Ownership.OWN

    @property
    def has_third_party_labels(self) -> bool:
        """Whether the node's labels mark it as a third party's.

        A label named `ownership` counts too. It appears when an operator writes the field `ownership` below the header
        of the labels table in TOML."""
        labels = self.labels
        return (
            (OWNER_LABEL in labels and not says_no(labels[OWNER_LABEL]))
            or labels.get(PROBATION_LABEL) == PROBATION_PASSED
            or ("ownership" in labels and says_third_party(labels["ownership"]))
        )

    @property
    def is_provider(self) -> bool:
        """Whether the node is treated as a provider's: its calls may cost money, and it must not be able to identify
        clients.

        Also True for a node that merely has an API key or provider limits and may be someone else's. So do not use this
        to decide whether to trust or exclude a node."""
        if self.ownership in {Ownership.OWN, Ownership.PROVIDER}:
            return self.ownership is Ownership.PROVIDER
        return self.key is not None or self.provider is not None

    @property
    def is_external(self) -> bool:
        """Whether the node may be a third party's service, which must not learn clients' addresses or credentials. That
        is a provider, or a node at a public name with HTTPS whose ownership the operator has not stated."""
        is_unstated = self.ownership is None and self.source is not Source.SERVICE and not self.is_third_party
        return self.is_provider or (is_unstated and self.kind != "http" and bool(_PUBLIC_URL.match(self.url)))

    @property
    def is_third_party(self) -> bool:
        return self.effective_ownership is Ownership.THIRD_PARTY

    @property
    def paid_plan(self) -> Provider | None:
        """The node's provider limits, if they are a reason to check the node less often; otherwise None. A volunteer's
        node that has only a rate limit is checked as often as usual."""
        if self.provider is not None and self.provider.has_only_rate and self.is_third_party:
            return None
        return self.provider

    @property
    def transactions_only(self) -> bool:
        """True for an endpoint such as a sequencer or a private relay: all its `provider.methods` send transactions."""
        if self.provider is None:
            return False
        methods = self.provider.methods
        return bool(methods) and all(each.lower().startswith("eth_send") for each in methods)


def by_pool(nodes: Iterable[Node]) -> dict[str, list[Node]]:
    pools: dict[str, list[Node]] = {}
    for node in nodes:
        pools.setdefault(node.pool, []).append(node)
    return pools


@dataclass(frozen=True, slots=True, kw_only=True)
class Loss:
    """A suspected data loss in the registry: nodes have vanished although nobody removed them."""

    nodes: tuple[str, ...]
    """The ids of the vanished nodes. They stay in the inventory until an operator decides whether to keep them."""
    text: str
    """One sentence on why this is considered data loss."""
    recovered: bool = False
    """True if gateways have written lost records back to the shared store. These need not be node records, so `nodes`
    may be empty."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceState:
    """The state of one of `[[sources]]`: the number of `nodes` in its last good list, when that list was last
    confirmed (`read_at`, None: never), and the current read `error` ("" if none)."""

    url: str
    nodes: int
    read_at: Instant | None
    error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Inventory:
    """The result of reading the registry: all declared nodes, sorted by id."""

    nodes: tuple[Node, ...]
    index: int
    """A number that grows with every change in the registry."""
    read_at: Instant
    faults: tuple[str, ...] = ()
    """One sentence for each invalid record. Invalid records are reported instead of silently dropped, and do not hide
    valid ones."""
    routes: tuple[Route, ...] | None = None
    """The routes that services declare; None if the registry does not support routes."""
    loss: Loss | None = None
    """Set if the registry seems to have lost records. The lost nodes are still included in `nodes`."""
    sources: tuple[SourceState, ...] = ()
    gone: frozenset[str] = frozenset()
    """The ids of recently removed nodes whose addresses may belong to other workloads by now."""


class Retention(NamedTuple):
    """How far back a pool's nodes keep one type of data. Below block `old`, only some nodes have it. Below block
    `first`, no node has it, and calls for it are refused.

    For state, `old` is below `first` only if all nodes would return their latest state instead. Calls that name a block
    of unknown age are then refused too."""

    old: int = 0
    first: int = 0


ALL_BLOCKS = 2**53
"""A height above every real block. As `Retention.old`, it makes every block count as old, so all reads at a fixed block
go only to the nodes that serve old data."""

_FULL_HISTORY = Retention()


@dataclass(frozen=True, slots=True, kw_only=True)
class Heights:
    """A pool's chain state, against which the block numbers in calls are validated.

    `head` and `final` are the latest and the latest finalised block; None if unknown. `state`, `blocks` and `receipts`
    say how far back the nodes keep that data."""

    head: int | None = None
    state: Retention = _FULL_HISTORY
    blocks: Retention = _FULL_HISTORY
    receipts: Retention = _FULL_HISTORY
    final: int | None = None
    cacheable: int | None = None
    """The highest block whose data the persistent cache may hold; None while that cache is not in use."""
    is_contested: bool = False
    """True while the pool's nodes may be on different branches of a recent fork. Only the guard detects this and sets
    the flag."""
