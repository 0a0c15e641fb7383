"""What is asked of a node, what it answers, and what its kind reads from that."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from nodegate.common.model.times import Instant, Seconds


@dataclass(frozen=True, slots=True, kw_only=True)
class Question:
    """One HTTP request to a node.

    `path` is appended to the path of the node's URL, or with `absolute` stands in its place. `partial`: of an answer that
    is longer than `probe.max_bytes` the beginning will do; without it such an answer is a failure. `parallel`: it may be
    asked at the same time as the others that are. `http2`: over HTTP/2, without HTTP/1 before it. `optional`: a node that
    does not answer it is no worse for that; the answer has status 0 and no body then. `calls`: how many calls providers
    count for it.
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


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """A node's HTTP response: status, body, and the time from request to last byte. `location` is where a
    redirect points to; it is never followed. `partial`: the body is only the beginning of what the node sent,
    which its question allowed. `headers` are there over HTTP/2 only, with those that came behind the body."""

    status: int
    body: bytes
    duration: Seconds
    location: str | None = None
    partial: bool = False
    headers: Mapping[str, str] = field(default_factory=dict)


class FailureKind(StrEnum):
    """Why a probe has no reading."""

    NAME = "name"  # the host name does not resolve
    REFUSED = "refused"
    TIMEOUT = "timeout"
    TLS = "tls"
    CLOSED = "closed"  # connection lost before the whole answer
    STATUS = "status"  # an HTTP status that the kind does not expect
    REDIRECT = "redirect"
    TOO_LARGE = "too large"
    MALFORMED = "malformed"
    LIMITED = "limited"  # it has had enough requests, which says nothing of its health


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """A probe that got no reading, with the reason in words."""

    kind: FailureKind
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """What a node said of itself, in terms that all kinds share. None means: this kind cannot know.

    `height` is what the node has fully processed and serves; `claimed_tip` what it believes the network
    has (IRI: latest milestone index). `syncing` is its own word for it, which counts as long as nothing that
    can be seen speaks against it (docs/health.md). `chain` identifies the network (EVM chain id, IRI coordinator
    address). `head_time` is the time stamp of the newest block. `exposed` names commands that answer
    although they should be closed to the public. `expected` is False when the kind's own expectation of
    the answer (status, body) is not met, explained by `note`. `healthy` is the node's own word on its whole state,
    where its kind has one. Up to the height `pruned` the node has forgotten what it once knew, an EVM node the state; its
    blocks begin with `first_block`, their receipts and logs with `first_receipt`. `unsettled` is how many of its newest blocks
    are not final yet. `epoch` is that of the height, where a chain has epochs. `rested` is the age of
    the newest block in seconds that makes such a node the second choice where no criterion says more.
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
    unsettled: int | None = None
    epoch: int | None = None
    rested: Seconds | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Observation:
    """What one probe of one node saw. `at` is its end, `duration` the whole probe, `latency` the first
    answer's round trip (None if there was none), `address` the IP address that was asked. `hangs` says that clients'
    requests have no answer either. `calls` are those that this gateway asked for it."""

    node_id: str
    at: Instant
    duration: Seconds
    outcome: Reading | Failure
    latency: Seconds | None = None
    address: str | None = None
    hangs: bool = False
    calls: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Traffic:
    """How clients of a kind name what they call, so that the data plane can tell methods apart.

    `method_key` is the JSON member that holds the method name (`command`, `method`), None for kinds that are plain
    HTTP. `idempotent` are the methods which may be sent to a second node when the first one fails. `affinity` says
    that nodes of the kind may know different things at one moment, so that a client should stay with one of them.
    `api_path` is where some nodes of the kind have the API, and where clients may look for it whatever nodes there
    are; such nodes take WebSockets at `socket_path`. `upstream_path` is the path that the nodes of one pool have.
    Nodes with `http2` speak nothing else, those with `grpc` gRPC over it; `lasting` are the paths of its calls that
    stay open for as long as the client wants, `historic` those of calls for what a node may have pruned.
    `counts_hops` says that nodes find the client by counting the addresses in X-Forwarded-For: they get one, whatever
    proxies are in front. `headers` are the names of those that some node of the pool gets of its own. `tells_server`:
    a header says which server was chosen, where requests are rewritten for some node and the Host header does not say
    it. In a `metered` pool some node's provider bounds what it gets. With `beacon_errors`, clients expect errors as
    `{"code", "message"}`.
    """

    method_key: str | None = None
    idempotent: frozenset[str] = frozenset()
    affinity: bool = False
    api_path: str = ""
    socket_path: str = ""
    upstream_path: str = ""
    http2: bool = False
    grpc: bool = False
    lasting: frozenset[str] = frozenset()
    historic: frozenset[str] = frozenset()
    counts_hops: bool = False
    headers: frozenset[str] = frozenset()
    tells_server: bool = False
    metered: bool = False
    beacon_errors: bool = False
