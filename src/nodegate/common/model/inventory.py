"""Nodes as the registry declares them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from nodegate.common.model.times import Instant
from nodegate.common.model.usage import Provider
from nodegate.common.routes import Route
from nodegate.common.spelling import says_no, says_third_party

Scalar = str | int | float | bool

FEATURES_OPTION = "features"
"""The node option that declares features which a node does not report. Every kind accepts it."""

OWNER_LABEL = "volunteer"
"""The label that names the owner of a third party's node. It is a label because gateways of all releases can read
those."""

PROBATION_LABEL = "probation"
PROBATION_PASSED = "passed"
"""The value of `PROBATION_LABEL` that makes a third party's node *established*. Without it, the node is on
probation."""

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
    """A node's resolved key. If it is unreadable, `fault` is the reason and `value` is the last one read, or ""."""

    value: str = field(default="", repr=False)
    fault: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """One full node as the registry declares it.

    `url` is the node's API endpoint (scheme, host, port, path, query). `weight` uses HAProxy's scale, 0 to 256. A
    higher `tier` serves only when lower ones have too few nodes. `maxconn` limits concurrent requests (None: the pool's
    limit). `options` are specific to the kind (see `nodegate.nodes.kinds`). `version` is the compare-and-set token: the
    registry's index at the record's last change, 0 if the record is not stored. `address` pins the IP address for
    probes and traffic (None: resolve the name in `url`); it is set for third-party nodes, whose owners could later
    point the name at our own network. `headers` are added to each request. `{key}` in them and in `url` is replaced by
    the node's key, which `key` locates: `file:PATH` or `env:NAME`, or a literal key only inside the registry. `secret`
    is the key as last read; it is never shown. `provider` holds a provider's limits, if any. `ownership` is what the
    operator has stated; decisions use `effective_ownership`.
    """

    id: str
    url: str
    kind: str
    pool: str = "main"
    weight: int = 100
    maxconn: int | None = None
    intent: Intent = Intent.SERVE
    tls_verify: bool = True
    options: Mapping[str, Scalar] = field(default_factory=dict)
    source: Source = Source.REGISTRY
    version: int = 0
    address: str | None = None
    tier: int = 1
    ownership: Ownership | None = None
    provider: Provider | None = None
    labels: Mapping[str, str] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    key: str | None = field(default=None, repr=False)
    secret: Secret = field(default_factory=Secret, repr=False)
    by_owner: bool = False
    """The node's owner set the intent and may change it, until an operator sets one."""
    failing: str = ""
    """Why the registry's own (Consul) checks exclude the node, "" if they do not."""

    @property
    def declared_features(self) -> list[str]:
        return str(self.options.get(FEATURES_OPTION, "")).replace(",", " ").split()

    @property
    def effective_ownership(self) -> Ownership | None:
        """The stated ownership, or else the one that the record implies.

        None means unknown: a node with a key may be an own node or a provider's. The operator has chosen it in either
        case, so it is not a third party's."""
        if self.ownership is not None:
            return self.ownership
        if self.address is not None and self.source is Source.REGISTRY:  # as the registration page stores it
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
        """Whether the labels mark the node as a third party's. A label `ownership` counts too, because in TOML that key
        becomes a label if it is written below the table of labels."""
        labels = self.labels
        return (
            (OWNER_LABEL in labels and not says_no(labels[OWNER_LABEL]))
            or labels.get(PROBATION_LABEL) == PROBATION_PASSED
            or ("ownership" in labels and says_third_party(labels["ownership"]))
        )

    @property
    def is_provider(self) -> bool:
        """Whether the node is treated as a provider's, which may bill calls and must not be able to identify clients.
        This is also True in doubtful cases, so it must not decide on trust or exclusion."""
        if self.ownership in {Ownership.OWN, Ownership.PROVIDER}:
            return self.ownership is Ownership.PROVIDER
        return self.key is not None or self.provider is not None

    @property
    def is_third_party(self) -> bool:
        return self.effective_ownership is Ownership.THIRD_PARTY

    @property
    def paid_plan(self) -> Provider | None:
        """The provider limits that make the gateway check the node less often; None if there are none. A volunteer's
        rate limit alone does not count."""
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
    """Nodes that vanished from the registry without being removed. They stay in the inventory until an operator
    decides. `text` is one sentence on why this is considered data loss. `recovered` is True if gateways have
    written lost records of any kind back to a shared store; `nodes` may be empty then."""

    nodes: tuple[str, ...]
    text: str
    recovered: bool = False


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
    """All nodes as last read, sorted by id.

    `index` grows with every registry change. `faults` has one sentence per invalid record: these are reported, never
    silently dropped, and do not hide valid ones. `routes` are those declared by services, None if the registry does
    not support them. `loss` names the `nodes` that the registry no longer has.
    """

    nodes: tuple[Node, ...]
    index: int
    read_at: Instant
    faults: tuple[str, ...] = ()
    routes: tuple[Route, ...] | None = None
    loss: Loss | None = None
    sources: tuple[SourceState, ...] = ()
    gone: frozenset[str] = frozenset()
    """The ids of recently removed nodes whose addresses may belong to other workloads by now."""


class Retention(NamedTuple):
    """Data retention in a pool: only some nodes have data for blocks below `old`, none below `first` (<= `old`)."""

    old: int = 0
    first: int = 0


ALL_BLOCKS = 2**53
"""The value of `Retention.old` that restricts all reads at a fixed block, however new, to some of the nodes."""

_FULL_HISTORY = Retention()


@dataclass(frozen=True, slots=True, kw_only=True)
class Heights:
    """Chain state for validating calls about blocks: the pool's head and latest finalised block (None if unknown),
    and how far back its nodes keep state, blocks and receipts."""

    head: int | None = None
    state: Retention = _FULL_HISTORY
    blocks: Retention = _FULL_HISTORY
    receipts: Retention = _FULL_HISTORY
    final: int | None = None
    cacheable: int | None = None
    """The highest block whose data the persistent cache may hold; None while that cache is not in use."""
    is_contested: bool = False
    """The nodes may be on different branches of a recent fork. Only the guard knows this."""
