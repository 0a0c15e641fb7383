"""Probe requests and responses, and the readings that node kinds parse from them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum

from nodegate.common.model.node_errors import CodedError
from nodegate.common.model.reach import Reach, newer_reach
from nodegate.common.model.responses import Responses
from nodegate.common.model.times import Instant, Seconds

HISTORY_FEATURE = "history"
"""The feature of a node that has, or can fetch, data that others have pruned."""

INDEXES_FEATURE = "indexes"
"""The feature of a node that can look up data by owner or sender, in kinds where not every node can."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Question:
    """One HTTP request of a probe.

    `path` is appended to the path of the node's URL, or replaces it if `absolute`. `partial`: truncate a response
    larger than `probe.max_bytes` instead of failing. `parallel`: may be sent concurrently with other parallel requests.
    `http2`: use HTTP/2 with prior knowledge. `optional`: a failure does not count against the node, and yields a
    response with status 0 and no body. `calls`: the number of calls that providers count for it.
    `websocket`: open a WebSocket at this http or https URL instead, and send `body` as one message.
    `reuse_key`: a recent response may stand in for a new one if its request had the same key.
    """

    method: str = "POST"
    path: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    partial: bool = False
    parallel: bool = False
    absolute: bool = False
    http2: bool = False
    calls: int = 1
    optional: bool = False
    websocket: str = ""
    reuse_key: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """A node's HTTP response. `duration` runs from the request to the last byte. `location` is a redirect's target,
    which is never followed. `partial`: the body is truncated, as the request allowed. `headers` are set for HTTP/2
    only, and include trailers. `peer` is the `IP:PORT` of a WebSocket. `content_type` is set for HTTP/1, without
    parameters. `timed_out`: this stands in for the response to an optional request, for which the time did not
    suffice."""

    status: int
    body: bytes
    duration: Seconds
    location: str | None = None
    partial: bool = False
    headers: Mapping[str, str] = field(default_factory=dict)
    peer: str = ""
    content_type: str = ""
    timed_out: bool = False
    round_trip: Seconds | None = None
    """The network round trip of the connection; None if it is unknown."""


class FailureKind(StrEnum):
    """Why a probe has no reading."""

    NAME = "name"  # the host name does not resolve
    REFUSED = "refused"
    TIMEOUT = "timeout"
    TLS = "tls"
    CLOSED = "closed"  # connection lost before the response was complete
    STATUS = "status"  # an HTTP status that the kind does not expect
    REDIRECT = "redirect"
    TOO_LARGE = "too large"
    MALFORMED = "malformed"
    LIMITED = "limited"  # rate limited, which is no evidence of its health


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """A failed probe and its reason."""

    kind: FailureKind
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """A node's self-reported state, normalised across kinds. None: not available for this kind.

    `height` is the last block that the node has fully processed and serves; `claimed_tip` is its view of the network's
    head (IRI: latest milestone index). `syncing` is its own flag, trusted unless observations contradict it
    (docs/concepts/health-checks.md). `chain` identifies the network (EVM chain id, IRI coordinator address).
    `head_time` is the latest block's timestamp. `exposed` names commands that respond but should not be public.
    `expected` is False if the response (status, body) is not what the kind expects; `note` explains why. `healthy` is
    the node's own overall health flag. Data (EVM: state) is pruned up to height `pruned`; blocks start at
    `first_block`, receipts and logs at `first_receipt`. `unsettled` is the number of blocks not yet finalised. `epoch`
    is the epoch of `height`. `rested` is the head age in seconds at which the node is deprioritised, unless a criterion
    overrides it. The indexes of transactions and logs start at `first_indexed`, old versions of objects (IOTA) at
    `first_object`. A node that takes `transactions_only` reports nothing but, perhaps, its chain. `hashes` are those of
    the block at `height` and of its parent, if the probe has them anyway. With `may_have_more`, further probes will
    narrow down where its history begins. `kept_blocks` is its number of blocks when `first_block` was found, if that is
    some probes ago. With `history_failed`, calls for where its history begins have failed, so a missing start does not
    mean that the node has everything.
    """

    height: int | None = None
    claimed_tip: int | None = None
    syncing: bool | None = None
    peers: int | None = None
    chain: str | None = None
    app: str | None = None
    version: str | None = None
    head_time: Instant | None = None
    exposed: tuple[str, ...] = ()
    features: tuple[str, ...] | None = None
    expected: bool = True
    note: str = ""
    healthy: bool | None = None
    pruned: int | None = None
    first_block: int | None = None
    first_receipt: int | None = None
    first_indexed: int | None = None
    first_object: int | None = None
    transactions_only: bool = False
    websocket: str | None = None
    """The `IP:PORT` of the node's WebSocket endpoint, if it is not the node's URL."""
    websocket_final_slash: bool = False
    """Whether the path of the WebSocket URL ends with a slash, and the node has responded at exactly that path."""
    unsettled: int | None = None
    epoch: int | None = None
    epoch_due: Instant | None = None
    """The earliest chain time at which `epoch` can end."""
    rested: Seconds | None = None
    hashes: tuple[str, ...] = ()
    may_have_more: bool = False
    kept_blocks: int | None = None
    history_failed: bool = False
    final_slash: bool = False
    """The path in the node's URL ends with a slash, and the node has responded at exactly that path."""
    has_state_index: bool | None = None
    """Whether the node's indexes of current state (IOTA: balances, coins, owned objects, stakes and dynamic fields)
    include objects that have not changed for a long time. None if that is unknown."""
    state: Reach | None = None
    """How far back the node keeps state, for kinds whose probes sample it. It takes precedence over `pruned`."""
    transactions: Reach | None = None
    """How far back the node finds transactions by their hashes."""
    blobs: Reach | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Observation:
    """The result of one probe. `at` is its end, `duration` its total time, `latency` the first response's round trip
    (None without a response), `address` the IP address probed. `hangs`: client requests get no response either.
    `calls` counts the calls that this gateway made for it. After a failure, `earlier_reading` is the node's last
    reading."""

    node_id: str
    at: Instant
    duration: Seconds
    outcome: Reading | Failure
    latency: Seconds | None = None
    round_trip: Seconds | None = None
    """The network's part of `latency`, as last measured; None if it is unknown."""
    address: str | None = None
    hangs: bool = False
    calls: int = 0
    earlier_reading: Reading | None = None

    @property
    def reading(self) -> Reading | None:
        """The probe's reading; None if the probe failed."""
        return self.outcome if isinstance(self.outcome, Reading) else None

    @property
    def last_reading(self) -> Reading | None:
        """This probe's reading, or the previous one if the probe failed. Use it for facts that a failure does not
        change, such as the history that a node lacks."""
        return self.reading or self.earlier_reading

    def after(self, earlier: Observation | None) -> Observation:
        """Return this observation, with the values that its failed calls left unknown taken from the `earlier` one."""
        if earlier is None or (known := earlier.last_reading) is None:
            return self
        if self.round_trip is None and earlier.round_trip is not None:
            return replace(self, round_trip=earlier.round_trip).after(earlier)
        if (reading := self.reading) is None:
            return replace(self, earlier_reading=known)
        if reading.has_state_index is None and known.has_state_index is not None:
            reading = replace(reading, has_state_index=known.has_state_index)
        if known.state or known.transactions or known.blobs:
            reading = replace(
                reading,
                state=newer_reach(reading.state, known.state),
                transactions=newer_reach(reading.transactions, known.transactions),
                blobs=newer_reach(reading.blobs, known.blobs),
            )
        if not reading.history_failed:
            return self if reading is self.outcome else replace(self, outcome=reading)
        completed = replace(
            reading,
            features=known.features if reading.features is None else reading.features,
            pruned=known.pruned if reading.pruned is None else reading.pruned,
            first_object=known.first_object if reading.first_object is None else reading.first_object,
            first_block=known.first_block if reading.first_block is None else reading.first_block,
            first_receipt=known.first_receipt if reading.first_receipt is None else reading.first_receipt,
            first_indexed=known.first_indexed if reading.first_indexed is None else reading.first_indexed,
        )
        return replace(self, outcome=completed)


@dataclass(frozen=True, slots=True, kw_only=True)
class Traffic:
    """Protocol properties of a kind or pool, which the data plane needs to identify methods and route requests.

    `method_key` is the JSON field with the method name (`command`, `method`), None for plain HTTP. `idempotent` methods
    may be retried on another node. `affinity`: nodes may differ in state, so clients need sticky sessions.
    `api_path` is where some nodes of the kind serve the API, and clients may use it with any node; such nodes accept
    WebSockets at `socket_path`. `native_paths` are further such pairs, in which `*` is any one segment; clients may
    use one only in a pool whose nodes have it. `upstream_path` is the path common to a pool's nodes. `http2`: nodes
    speak only HTTP/2; `grpc`: gRPC on top of it. `lasting` are the paths of long-lived streams, `historic` those of
    calls for data that may be pruned. `counts_hops`: nodes identify the client by counting X-Forwarded-For entries, so
    they get exactly one, whatever proxies are in front. `headers` names the per-node headers used in the pool.
    `tells_server`: a header identifies the chosen server, because some node's requests are rewritten and the Host
    header does not. `metered`: some node has provider limits. `beacon_errors`: clients expect errors as
    `{"code", "message"}`.
    """

    method_key: str | None = None
    idempotent: frozenset[str] = frozenset()
    affinity: bool = False
    api_path: str = ""
    socket_path: str = ""
    native_paths: tuple[tuple[str, str], ...] = ()
    path_aliases: tuple[str, ...] = ()
    """Further paths that clients use for the API. Not every node knows them."""
    upstream_path: str = ""
    http2: bool = False
    grpc: bool = False
    lasting: frozenset[str] = frozenset()
    historic: frozenset[str] = frozenset()
    executes: frozenset[str] = frozenset()
    """The paths of gRPC calls that send transactions."""
    counts_hops: bool = False
    headers: frozenset[str] = frozenset()
    tells_server: bool = False
    rewrites_host: bool = False
    """Whether requests to all nodes pass through HAProxy a second time, to get their Host headers
    (`binary.needs_second_trip`)."""
    metered: bool = False
    paid: bool = False
    """Some node has a `Node.paid_plan`."""
    third_parties: bool = False
    """Whether the pool has or expects third parties' nodes."""
    audited: bool = False
    """Whether third parties' responses are sampled for audits."""
    audits_writes: bool = False
    """Whether the audit sample includes all responses of the lane `write`."""
    responses: Responses | None = field(default_factory=Responses)
    """What a third party may return; None if the kind has no API of its own."""
    chosen_nodes: frozenset[str] = frozenset()
    """The ids of the own nodes and providers, in a pool with `third_parties`."""
    beacon_errors: bool = False
    coded_errors: tuple[CodedError, ...] = ()
    """The errors that HAProxy recognises in providers' responses if the pool has no error table."""

    @property
    def api_paths(self) -> tuple[str, ...]:
        """The paths at which a node of the kind may serve the API, without patterns."""
        paths = (self.api_path, *(api for api, _ in self.native_paths))
        return tuple(path for path in paths if path and "*" not in path)

    def socket_path_of(self, path: str) -> str:
        """The path at which a node accepts WebSockets if it serves the API at `path`, which may have a proxy's
        prefix."""
        for api, socket in ((self.api_path, self.socket_path), *self.native_paths):
            if socket and (match := _match_end(api, path.rstrip("/"))):
                return path[: match.start()] + socket.replace("*", "".join(match.groups()))
        return path

    def aliases(self, path: str) -> tuple[str, ...]:
        """The request paths that mean the same as `/` in a pool whose nodes serve the API at `path`."""
        if self.method_key is None:
            return ()
        known = (path, self.socket_path_of(path), self.api_path, self.socket_path, *self.path_aliases)
        return tuple(each + slash for each in dict.fromkeys(known) if each for slash in ("", "/"))

    def client_paths(self, path: str) -> tuple[str, ...]:
        """The paths that clients may know for a node at `path`: its own and its WebSocket's, also without a proxy's
        prefix."""
        patterns = (self.api_path, *(api for api, _ in self.native_paths))
        native = [match[0] for api in patterns if api and (match := _match_end(api, path))]
        apis = (path, *native[:1])
        return tuple(dict.fromkeys((*apis, *map(self.socket_path_of, apis))))


def _match_end(pattern: str, path: str) -> re.Match[str] | None:
    return re.search(re.escape(pattern).replace(r"\*", "([^/]+)") + "$", path)
