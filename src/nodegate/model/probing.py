"""Probe requests and responses, and the readings that node kinds parse from them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum

from nodegate.base.times import Instant, Seconds
from nodegate.model.node_errors import CodedError
from nodegate.model.reach import Reach, newer_reach
from nodegate.model.responses import Responses

HISTORY_FEATURE = "history"
"""The feature of a node that has, or can fetch, data that others have pruned."""

INDEXES_FEATURE = "indexes"
"""The feature of a node that can look up data by owner or sender, in kinds where not every node can."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Question:
    """One HTTP request of a probe."""

    method: str = "POST"
    path: str = ""
    """The request's path. It is appended to the path of the node's URL, unless `absolute` is set."""
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    partial: bool = False
    """Whether a response larger than the setting `probe.max_bytes` is truncated instead of failing."""
    parallel: bool = False
    """Whether the request may be sent concurrently with other requests that have this flag."""
    absolute: bool = False
    """Whether `path` replaces the path of the node's URL."""
    http2: bool = False
    """Whether to speak HTTP/2 from the start, without negotiation ("prior knowledge")."""
    calls: int = 1
    """The number of calls that a provider counts for this request."""
    optional: bool = False
    """Whether the probe can succeed without this request. Its failure then yields a response with status 0 and no
    body."""
    websocket: str = ""
    """An http or https URL. If set, the probe opens a WebSocket there and sends `body` as one message, instead of a
    plain request."""
    reuse_key: str = ""
    """A cache key. If set, a recent response to a request with the same key may be used instead of sending this one."""
    with_headers: bool = False
    """Whether the headers of an HTTP/1 response are wanted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """A node's HTTP response to one request of a probe."""

    status: int
    body: bytes
    duration: Seconds
    """The time from sending the request to receiving the last byte."""
    location: str | None = None
    """The target of a redirect. Probes never follow redirects."""
    partial: bool = False
    """Whether the body was truncated at the size limit, which the request must have allowed."""
    headers: Mapping[str, str] = field(default_factory=dict)
    """The response's headers and trailers. For HTTP/1, they are set only if the request has asked for them."""
    peer: str = ""
    """For a WebSocket, the `IP:PORT` that it connected to."""
    content_type: str = ""
    """The content type without its parameters. Set only for HTTP/1."""
    timed_out: bool = False
    """True if this is no real response, but a placeholder for an optional request for which the probe ran out of
    time."""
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
    LIMITED = "limited"  # the node rate-limited the probe, which says nothing about its health


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """A failed probe and its reason."""

    kind: FailureKind
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """A node's state as it reported it to a probe, in a form that is common to all kinds. A field is None if the node's
    kind does not report it."""

    height: int | None = None
    """The last block that the node has fully processed and serves."""
    claimed_tip: int | None = None
    """The height of the network's head according to the node. For IRI, it is the latest milestone index."""
    syncing: bool | None = None
    """Whether the node says that it is syncing. This is believed unless observations contradict it
    (docs/concepts/health-checks.md)."""
    peers: int | None = None
    chain: str | None = None
    """The id of the node's network, such as an EVM chain id or IRI's coordinator address."""
    app: str | None = None
    version: str | None = None
    head_time: Instant | None = None
    """The timestamp of the node's latest block."""
    exposed: tuple[str, ...] = ()
    """The commands that the node responds to although they should not be public."""
    features: tuple[str, ...] | None = None
    expected: bool = True
    """False if the response's status or body is not what the node's kind expects. `note` then explains why."""
    note: str = ""
    healthy: bool | None = None
    """Whether the node reports itself as healthy overall."""
    pruned: int | None = None
    """The height up to which the node has pruned its data. For EVM nodes, this refers to state."""
    first_block: int | None = None
    """The oldest block that the node has."""
    first_receipt: int | None = None
    """The oldest block for which the node has receipts and logs."""
    first_indexed: int | None = None
    """The oldest block that the node's indexes of transactions and logs cover."""
    soft_limits: tuple[str, ...] = ()
    """The types of history, such as `OLD_STATE`, whose limit guides routing, but is no reason to refuse a call. Either
    no sample has confirmed the limit, or the node itself returns an error for what it lacks."""
    first_object: int | None = None
    """IOTA only: the height from which the node keeps old versions of objects."""
    transactions_only: bool = False
    """True for an endpoint that only accepts transactions. It reports no other field, except perhaps `chain`."""
    websocket: str | None = None
    """The `IP:PORT` of the node's WebSocket endpoint, if it is not the node's URL."""
    websocket_final_slash: bool = False
    """Whether the node's WebSocket URL has a path that ends with a slash, and the probe succeeded with that slash in
    place."""
    unsettled: int | None = None
    """The number of blocks that are not yet finalised."""
    epoch: int | None = None
    """The epoch that the block at `height` belongs to."""
    epoch_due: Instant | None = None
    """The earliest chain time at which `epoch` can end."""
    rested: Seconds | None = None
    """The age of the latest block, in seconds, above which the node counts as degraded. A pool's `max_head_age`
    overrides it."""
    hashes: tuple[str, ...] = ()
    """The hashes of the block at `height` and of its parent, if the probe got them without extra calls."""
    may_have_more: bool = False
    """True while later probes will determine more precisely where the node's history begins."""
    kept_blocks: int | None = None
    """The number of blocks that the node kept when `first_block` was determined. Set if `first_block` comes from an
    earlier probe, and so may be outdated."""
    history_failed: bool = False
    """True if the calls that find the start of the node's history have failed. A missing start, such as `first_block`,
    then does not mean that the node has all data."""
    final_slash: bool = False
    """Whether the node's URL has a path that ends with a slash, and the probe succeeded with that slash in place."""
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
    """The result of one probe of one node."""

    node_id: str
    at: Instant
    """When the probe ended."""
    duration: Seconds
    """The total time of the probe."""
    outcome: Reading | Failure
    latency: Seconds | None = None
    """The time that the probe's first request took; None if it got no response."""
    round_trip: Seconds | None = None
    """The network's part of `latency`, as last measured; None if it is unknown."""
    address: str | None = None
    """The IP address that was probed."""
    hangs: bool = False
    """True if the node responds neither to the probe nor to clients' requests."""
    calls: int = 0
    """The number of calls that this gateway made for the probe."""
    earlier_reading: Reading | None = None
    """If the probe failed, what the node reported to its last successful probe."""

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
        """Return this probe result with its gaps filled from the node's `earlier` result. Gaps are the values that this
        probe could not determine, such as where the node's history begins."""
        if earlier is None or (known := earlier.last_reading) is None:
            return self
        if self.round_trip is None and earlier.round_trip is not None:
            return replace(self, round_trip=earlier.round_trip).after(earlier)
        if (reading := self.reading) is None:
            return replace(self, earlier_reading=known)
        if reading.has_state_index is None and known.has_state_index is not None:
            reading = replace(reading, has_state_index=known.has_state_index)
        if known.state or known.transactions or known.blobs:
            index = newer_reach(reading.transactions, known.transactions)
            reading = replace(
                reading,
                state=newer_reach(reading.state, known.state),
                transactions=index,
                first_indexed=(reading if index is reading.transactions else known).first_indexed,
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
            soft_limits=tuple(sorted({*reading.soft_limits, *known.soft_limits})),
        )
        return replace(self, outcome=completed)


@dataclass(frozen=True, slots=True, kw_only=True)
class Traffic:
    """Protocol properties of a kind or pool, which the data plane needs to identify methods and route requests."""

    method_key: str | None = None
    """The JSON field of a request that holds the method name, such as `method` or `command`; None for plain HTTP."""
    idempotent: frozenset[str] = frozenset()
    """The methods that may be retried on another node."""
    affinity: bool = False
    """Whether clients need sticky sessions, because nodes may differ in their chain state."""
    api_path: str = ""
    """The path at which some nodes of this kind serve the API. Clients may use it whichever node serves them."""
    socket_path: str = ""
    """The path at which a node accepts WebSockets if it serves the API at `api_path`."""
    native_paths: tuple[tuple[str, str], ...] = ()
    """More pairs of an API path and its WebSocket path that node software uses; `*` matches one path segment. Clients
    may use such a path only in a pool whose nodes have it."""
    path_aliases: tuple[str, ...] = ()
    """Further paths that clients use for the API. Not every node knows them."""
    upstream_path: str = ""
    """The API path that the pool's nodes have in common."""
    http2: bool = False
    """Whether the nodes speak only HTTP/2."""
    grpc: bool = False
    """Whether the nodes speak gRPC."""
    lasting: frozenset[str] = frozenset()
    """The request paths of long-lived streams."""
    historic: frozenset[str] = frozenset()
    """The request paths of calls for data that a node may have pruned."""
    executes: frozenset[str] = frozenset()
    """The paths of gRPC calls that send transactions."""
    counts_hops: bool = False
    """Whether nodes find the client's address by its position in X-Forwarded-For. Such nodes get exactly one entry,
    however many proxies are in front of the gateway."""
    headers: frozenset[str] = frozenset()
    """The names of the request headers that are configured for individual nodes of the pool."""
    tells_server: bool = False
    """Whether requests carry an internal header with the name of the chosen server. It is needed if HAProxy rewrites
    requests for some node, and the Host header does not identify that node."""
    rewrites_host: bool = False
    """Whether all requests pass through HAProxy a second time after a node is chosen, only to set that node's Host
    header. Some HAProxy versions need this (`binary.needs_second_trip`)."""
    metered: bool = False
    """Whether some node of the pool has provider limits."""
    paid: bool = False
    """Whether some node of the pool has provider limits that make the gateway check it less often
    (`Node.paid_plan`)."""
    only_paid: bool = False
    """Whether that holds for all of the pool's nodes."""
    third_parties: bool = False
    """Whether the pool has or expects third parties' nodes."""
    audited: bool = False
    """Whether third parties' responses are sampled for audits."""
    audits_writes: bool = False
    """Whether the audit sample includes all responses of the lane `write`."""
    responses: Responses | None = field(default_factory=Responses)
    """The statuses, content types and headers that responses from third parties' nodes may have. None if the kind has
    no fixed API, such as plain HTTP."""
    chosen_nodes: frozenset[str] = frozenset()
    """The ids of the pool's trusted nodes: the operator's own and providers'. Set only if the pool has or expects third
    parties."""
    coded_style: bool = False
    """Whether clients expect errors in the beacon API's format, `{"code", "message"}`."""
    coded_errors: tuple[CodedError, ...] = ()
    """The error codes that HAProxy itself recognises in providers' responses. They are used if the pool has no policy
    with a table of node errors."""

    @property
    def api_paths(self) -> tuple[str, ...]:
        """The paths at which nodes of this kind are known to serve the API. Paths with a `*` wildcard are left out."""
        paths = (self.api_path, *(api for api, _ in self.native_paths))
        return tuple(path for path in paths if path and "*" not in path)

    def socket_path_of(self, path: str) -> str:
        """The WebSocket path of a node that serves its API at `path`. A prefix that a reverse proxy adds to `path` is
        kept."""
        for api, socket in ((self.api_path, self.socket_path), *self.native_paths):
            if socket and (match := _match_end(api, path.rstrip("/"))):
                return path[: match.start()] + socket.replace("*", "".join(match.groups()))
        return path

    def aliases(self, path: str) -> tuple[str, ...]:
        """The request paths that clients may use instead of `/` to reach the API, in a pool whose nodes serve it at
        `path`. Each is listed with and without a final slash."""
        if self.method_key is None:
            return ()
        known = (path, self.socket_path_of(path), self.api_path, self.socket_path, *self.path_aliases)
        return tuple(each + slash for each in dict.fromkeys(known) if each for slash in ("", "/"))

    def client_paths(self, path: str) -> tuple[str, ...]:
        """The request paths that clients may use for a node that serves its API at `path`: that path and the matching
        WebSocket path. If `path` has a reverse proxy's prefix, both are also listed without it."""
        patterns = (self.api_path, *(api for api, _ in self.native_paths))
        native = [match[0] for api in patterns if api and (match := _match_end(api, path))]
        apis = (path, *native[:1])
        return tuple(dict.fromkeys((*apis, *map(self.socket_path_of, apis))))


def _match_end(pattern: str, path: str) -> re.Match[str] | None:
    return re.search(re.escape(pattern).replace(r"\*", "([^/]+)") + "$", path)
