"""The API's documents as frozen pydantic models, so that OpenAPI and the command line match exactly what is sent.

Names include their unit (`_ms`, `_seconds`), and times are ISO 8601 in UTC. None always means unknown, never zero.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Self

from pydantic import BaseModel, ConfigDict, Field

from nodegate.base.text.formats import money, plural, retry_cause
from nodegate.model import (
    BlockParameter,
    ChangeKind,
    DeprioritisedReason,
    Intent,
    Ownership,
    ServerState,
    Source,
    Status,
)
from nodegate.model.validators import RegistrationState
from nodegate.settings.checks import Scalar
from nodegate.settings.nodes import ProviderSettings


class View(BaseModel):
    """Base of all documents. Unknown fields are ignored, so that an older command line can read a newer daemon."""

    model_config = ConfigDict(frozen=True, extra="ignore")


class ProviderView(ProviderSettings):
    """The limits and price of a node's provider."""

    model_config = ConfigDict(extra="ignore")


class CallsView(View):
    """Calls that a provider counts, and their cost. Days and months are in UTC."""

    today: int
    this_month: int
    cost_today: str | None = Field(description="decimal number; null: the node has no price")
    cost_this_month: str | None
    currency: str

    @property
    def texts(self) -> tuple[str, str, str, str]:
        """The formatted (calls today, calls this month, cost today, cost this month). The costs are empty without a
        price."""
        today = money(self.cost_today, self.currency)
        this_month = money(self.cost_this_month, self.currency)
        return f"{self.today:,}", f"{self.this_month:,}", today, this_month


class QuotaView(View):
    """A provider's quota for a period, and the remainder."""

    period: str = Field(description="day or month, in UTC")
    most: int
    left: int
    renews_at: str

    @property
    def text(self) -> str:
        return f"{self.left:,} of {self.most:,} a {self.period}"


class ProjectionView(View):
    """A provider's projected calls for the whole month, at the rate of the last 24 hours or since the daemon's
    start."""

    calls: int
    own_calls: int = Field(description="the gateway's own among them")
    cost: str | None = Field(description="decimal number; null: the node has no price")


class UsageView(CallsView):
    """The calls that all gateways together have sent to a provider's node, with their cost and quotas. Probes are
    included, and a batch counts as the number of its calls."""

    quotas: tuple[QuotaView, ...]
    clients: CallsView | None = Field(None, description="the calls that clients have sent")
    own: CallsView | None = Field(
        None, description="the gateway's own: checks, subscriptions, repeated calls"
    )
    projection: ProjectionView | None = Field(None, description="null for 30 seconds after a start")


class NodeRow(View):
    """One node: its settings from the registry, its health and its traffic."""

    id: str
    url: str
    kind: str
    pool: str
    intent: Intent = Field(description="desired state: serve, drain or remove")
    status: Status
    reasons: tuple[str, ...] = Field(description="why the node is not simply up")
    height: int | None = Field(description="the height that the node has fully processed and serves")
    lag: int | None = Field(description="distance behind the pool's quorum height")
    latency_ms: float | None = Field(description="round-trip time of the last probe's first request")
    since: str | None = Field(description="when the current status began")
    source: Source = Field(
        description="where the node is declared: registry, file, service (registered in Consul by others), discovered, or companion (the gRPC of another node)"
    )
    by_owner: bool = Field(False, description="the intent was set by the node's owner, not by an operator")
    weight: int = Field(description="share of the pool's requests, 0 to 256")
    maxconn: int | None = Field(description="concurrent request limit; null: the pool's setting")
    tls_verify: bool
    options: Mapping[str, Scalar] = Field(description="kind-specific options")
    version: int = Field(description="compare-and-set token: send it as If-Match to change only this version")
    software_version: str | None = Field(description="version reported by the node")
    peers: int | None
    pruned: int | None = Field(
        None, description="heights up to this one are pruned (EVM: their state); 0: none"
    )
    first_block: int | None = Field(None, description="the node's earliest block after genesis")
    first_object: int | None = Field(
        None,
        description="IOTA Rebased: the earliest checkpoint whose versions of objects the node has; 0: all",
    )
    first_indexed: int | None = Field(None, description="the earliest block in the node's indexes, if known")
    first_state: int | None = Field(
        None, description="kind files: the earliest block whose state the node is known to have; 0: all"
    )
    first_blob: int | None = Field(
        None, description="beacon: the earliest slot whose blobs the node is known to have; 0: all"
    )
    has_state_index: bool | None = Field(
        None,
        description="IOTA Rebased: whether its indexes of owners, coins and dynamic fields are complete, if known",
    )
    first_receipt: int | None = Field(
        None, description="the node's earliest block with receipts and logs, if reported"
    )
    first_log: int | None = Field(
        None, description="the block from which the node returns logs, as probed; 0: no gap was found"
    )
    block_parameter: BlockParameter | None = Field(
        None, description="whether the node's state reads honour the block parameter, as probed"
    )
    features: tuple[str, ...] | None = Field(None, description="optional features that the node offers")
    websocket: str | None = Field(
        None, description="IP:PORT of a separate WebSocket endpoint that probes verified"
    )
    address: str | None = Field(description="the IP address that was verified by probes and serves")
    pinned_address: str | None = Field(
        None, description="the only IP address that may serve; null: whatever the name in the URL resolves to"
    )
    alias: str | None = Field(
        None, description="the name shown to clients if the id reveals an address; null: the id"
    )
    tier: int = Field(
        1, description="nodes of a higher tier serve when lower ones have too few healthy nodes"
    )
    ownership: Ownership | None = Field(None, description="whose node it is, as stated; null: not stated")
    effective_ownership: Ownership | None = Field(
        None, description="whose node it is, as stated or as its record implies; null: unknown"
    )
    owner: str | None = Field(None, description="identifies a third party; null for other nodes")
    on_probation: bool = Field(False, description="a third party's node that is not established yet")
    suspended: bool = Field(
        False, description="drained, because a node of its owner has returned a false result"
    )
    labels: Mapping[str, str] = Field(default_factory=dict, description="the operator's own labels")
    provider: ProviderView | None = Field(None, description="the provider's limits and price; null: none")
    headers: Mapping[str, str] = Field(
        default_factory=dict, description="added to each request to the node; {key} stands for its key"
    )
    key: str | None = Field(
        None, description="where the node's key is: file:PATH or env:NAME; the key itself is never shown"
    )
    usage: UsageView | None = Field(
        None, description="calls, remaining quotas and cost; null for a self-hosted node"
    )
    deprioritised: DeprioritisedReason | None = Field(
        None, description="why the node is healthy, but has the minimum weight; null: it is not deprioritised"
    )
    standby: bool = Field(
        False, description="healthy, and gets requests only when preferred tiers have too few"
    )
    serving: bool | None = Field(
        description="HAProxy sends new requests to the node now, or does when it is no longer on standby"
    )
    sessions: int | None = Field(description="requests in flight")
    websockets: int = Field(
        0,
        description="WebSockets and gRPC streams among them; counted while the node is drained, removed or down",
    )
    requests: int | None = Field(description="requests since HAProxy started")
    errors: int | None = Field(
        description="failed requests since HAProxy started, without retries that the node is not to blame for"
    )


class ServerRow(View):
    """A node's running server in one HAProxy backend."""

    backend: str
    address: str
    port: int
    weight: int
    state: ServerState
    backup: bool = Field(False, description="it gets requests only when no other server of the backend can")
    marked_down: bool = Field(description="HAProxy marked it down after a refused connection")
    sessions: int


class ObservationView(View):
    """A node's last probe. `failure` is the type of failure, null if the probe succeeded."""

    at: str | None
    duration_ms: float
    address: str | None
    failure: str | None
    text: str = Field(description="the failure, or the kind's note on the response")
    claimed_tip: int | None = None
    syncing: bool | None = None
    chain: str | None = None
    chain_name: str | None = Field(None, description="the name of a well-known chain")
    app: str | None = None
    head_time: str | None = None
    features: tuple[str, ...] | None = None
    exposed: tuple[str, ...] = ()
    pruned: int | None = Field(None, description="heights up to this one are pruned")
    epoch: int | None = None


class MethodErrors(View):
    """A node's counts of JSON-RPC requests and errors for one method, or for `batch`, since nodegate started."""

    method: str
    calls: int
    errors: int
    causes: Mapping[str, int] = Field(
        description="the errors by outcome: client, unsupported, pruned, missing, internal, refused, invalid or timeout"
    )
    faults: int = Field(description="errors after which another node succeeded with the same request")
    error_rate: float = Field(description="share of errors in its last minute or so of requests, 0 to 1")

    @property
    def causes_text(self) -> str:
        return ", ".join(f"{count:,} {cause}" for cause, count in sorted(self.causes.items()))


class RescuesView(View):
    """Counts of the requests that succeeded only after a retry, since nodegate started. A batch counts once. Retries
    after a refused connection are not included."""

    total: int
    reasons: Mapping[str, int] = Field(description="by the first discarded attempt, most frequent first")

    @property
    def text(self) -> str | None:
        """A one-line summary of the requests that succeeded after a retry. If the count is zero, the result is None
        instead of "no retries", which could be false: retries after a refused connection are not counted."""
        if not self.total:
            return None
        causes = ", ".join(f"{count:,} after {retry_cause(reason)}" for reason, count in self.reasons.items())
        return f"{plural(self.total, 'call')} succeeded on a retry ({causes})"


class FailedAttempts(View):
    """The number of attempts that failed at nodes, whether retried or not. It comes from HAProxy's counters, so it
    includes refused connections, unlike the per-method error counts and the count of successful retries."""

    total: int
    nodes: Mapping[str, int] = Field(description="the nodes with the most, in that order")

    @property
    def text(self) -> str:
        parts = [f"{count:,} at {node}" for node, count in self.nodes.items()]
        if others := self.total - sum(self.nodes.values()):
            parts.append(f"{others:,} at other nodes")
        return ", ".join(parts) or "none"


class ValidatorRegistrations(View):
    """Whether a beacon node has the validators' registrations. `detail` says which are stored, or why it lacks them."""

    state: RegistrationState
    detail: str


class SuspensionView(View):
    """The evidence for a volunteer's suspension: a request, the false response of the volunteer's node, and a response
    that contradicts it. Both responses are excerpts of the compared fields."""

    at: str
    node: str = Field(description="the node that returned it")
    witnesses: tuple[str, ...] = Field(description="the nodes that contradict it")
    request: str
    difference: str
    response: str
    witness_response: str

    @property
    def evidence(self) -> dict[str, str]:
        """The evidence for a volunteer's suspension, as a mapping from heading to content: the request, the false
        response and another node's response. All of it may be shown to the suspended volunteer."""
        return {
            "suspended": f"{self.at}, for a false result from {self.node}",
            "request": self.request,
            "difference": self.difference,
            "its response": self.response,
            "witness's response": self.witness_response,
        }


class NodeDetail(NodeRow):
    """One node with its last probe and its HAProxy servers."""

    observed: ObservationView | None
    servers: tuple[ServerRow, ...]
    methods: tuple[MethodErrors, ...] = ()
    rescued: RescuesView | None = Field(None, description="those whose first discarded attempt was here")
    validator_registrations: ValidatorRegistrations | None = None
    suspension: SuspensionView | None = None


class NodesDocument(View):
    """Nodes in order of id."""

    nodes: tuple[NodeRow, ...]


class ChangeRow(View):
    """One routing change, as a description and as fields."""

    kind: ChangeKind
    what: str
    why: str
    node: str | None = None
    backend: str | None = None


class WithheldRow(View):
    """A change blocked by a safety check, with the rule and the reason."""

    change: ChangeRow
    rule: str
    why: str


class PlanDocument(View):
    """The latest reconciliation's plan. `refused` are the changes that HAProxy did not accept."""

    at: str | None
    changes: tuple[ChangeRow, ...]
    withheld: tuple[WithheldRow, ...]
    refused: tuple[str, ...]


class RegistryView(View):
    """The state of the registry. If `ok` is false, the gateway keeps using the list of nodes that it last read
    successfully."""

    ok: bool
    text: str
    index: int | None
    nodes: int | None
    age_seconds: float | None = Field(description="time since the inventory was last read")
    lost: tuple[str, ...] = Field(
        (), description="nodes that vanished without being removed; kept until restored or confirmed as lost"
    )


class SourceView(View):
    """The state of one service discovery source in `[[sources]]`. If `ok` is false, the gateway keeps using the list of
    nodes that it last read from this source."""

    url: str
    ok: bool
    text: str
    nodes: int
    age_seconds: float | None = Field(description="time since its list was last read; null before that")


class LossSettled(View):
    """The result of an operator's decision about nodes that have vanished from the registry in a data loss: to restore
    them, or to confirm that they are gone."""

    nodes: tuple[str, ...] = Field(description="those that were restored or dropped")
    left: tuple[str, ...] = Field(
        description="those that are still kept: services that others registered, and nodes of sources"
    )


class HaproxyView(View):
    """The connection to HAProxy. If `ok` is false, HAProxy may still be serving with its last state."""

    ok: bool
    text: str
    pid: int | None
    uptime_seconds: float | None


class DeprioritisedRow(View):
    """The nodes of a pool that are deprioritised for one reason."""

    reason: DeprioritisedReason
    count: int
    nodes: tuple[str, ...] = Field(description="the ids of the first ten")


class PoolRow(View):
    """One pool: its node counts by status, and the chain and height on which its nodes agree."""

    name: str
    kinds: tuple[str, ...]
    nodes: int
    up: int
    degraded: int
    down: int
    unknown: int
    serving: int | None = Field(description="nodes that get new requests now; those on standby do not count")
    standby: int = Field(0, description="healthy backup nodes that get requests only if preferred tiers fail")
    deprioritised: tuple[DeprioritisedRow, ...] = Field(
        (), description="healthy nodes with at most the minimum weight, by reason; `serving` is not reduced"
    )
    height: int | None
    height_age_seconds: float | None = Field(description="time since the height was first reached")
    step_seconds: float | None = Field(description="block time (seconds per height), once learned")
    voters: int
    chain: str | None
    chain_name: str | None = Field(None, description="the name of a well-known chain")
    max_lag: int | None = Field(None, description="the lag limit in effect, in heights")
    max_stall_seconds: float | None = Field(None, description="the stall limit in effect, once known")
    lacks: tuple[str, ...] = Field((), description="the old data that none of its nodes has")
    rescued: RescuesView | None = None


class ClusterView(View):
    """A summary of the cluster; `/api/v1/gateways` lists its gateways."""

    me: str = Field(description="this gateway's name")
    gateways: int = Field(description="known gateways, including this one")
    alive: int
    text: str


class OpenCounts(View):
    """Open WebSockets, subscriptions and filters of a client, a pool or the gateway."""

    websockets: int = Field(0, description="WebSockets terminated at the gateway")
    subscriptions: Mapping[str, int] = Field({}, description="subscriptions by topic, such as newHeads")
    filters: int = 0

    @property
    def total(self) -> int:
        """The number of WebSockets, subscriptions and filters together, by which clients are ranked."""
        return self.websockets + sum(self.subscriptions.values()) + self.filters

    @property
    def text(self) -> str:
        """The counts in one line, such as `WebSockets 2, newHeads 3`; empty if nothing is open."""
        numbers = {"WebSockets": self.websockets, **self.subscriptions, "filters": self.filters}
        return ", ".join(f"{name} {number:,}" for name, number in numbers.items() if number)

    @classmethod
    def sum_of(cls, counts: Iterable[OpenCounts]) -> Self:
        websockets = 0
        subscriptions = Counter[str]()
        filters = 0
        for each in counts:
            websockets += each.websockets
            subscriptions.update(each.subscriptions)
            filters += each.filters
        return cls(websockets=websockets, subscriptions=subscriptions, filters=filters)


class PoolSubscriptions(OpenCounts):
    """A pool's open WebSockets, subscriptions and filters, and the latest block published to its subscribers."""

    head: int | None = Field(None, description="the latest block published to subscribers")
    node: str | None = Field(None, description="the node that reported it")


class SubscriptionsView(View):
    """The relay's WebSockets, subscriptions and filters. If `ok` is false, it is unresponsive and `open` is null."""

    ok: bool
    text: str
    open: OpenCounts | None = None
    pools: Mapping[str, PoolSubscriptions] = Field({}, description="by pool")


class MembershipRow(View):
    """A pool that another operator's gateway runs, and that this gateway has joined as a volunteer's node."""

    page: str = Field(description="URL of its registration page")
    pools: tuple[str, ...] = Field(description="this gateway's pools that it may use")
    key: str = Field(description="the name of its API key")
    capacity: int = Field(description="calls per second")
    calls_today: int
    status: str | None = Field(None, description="as the pool reports it; only `nodegate status` asks")


class AccessLogView(View):
    """How far back the access log reaches, which limits the requests that `nodegate why` can explain."""

    since: str | None = Field(description="time of its oldest line")
    reach_seconds: float = Field(description="age of that line")
    text: str


class StatusDocument(View):
    """The daemon's state: starting, ok or impaired. `faults` lists the problems."""

    version: str
    state: str
    started_at: str | None
    uptime_seconds: float
    passes: int
    pass_ms: float = Field(description="duration of the latest reconciliation")
    pass_age_seconds: float = Field(description="time since the latest reconciliation; grows if it hangs")
    registry: RegistryView
    sources: tuple[SourceView, ...] = Field((), description="service discovery sources besides the registry")
    haproxy: HaproxyView
    pools: tuple[PoolRow, ...]
    changes: int = Field(description="changes in the latest reconciliation")
    withheld: int = Field(description="pending changes blocked by safety checks")
    faults: tuple[str, ...]
    missing_guarantees: tuple[str, ...] = Field(
        (), description="consistency guarantees that are off, and why"
    )
    notes: tuple[str, ...] = Field(
        (), description="advice that does not affect the state, such as a changed file"
    )
    access_log: AccessLogView | None = Field(None, description="null if it is off or empty")
    rescued: RescuesView | None = None
    failed_attempts: FailedAttempts | None = None
    endpoints: Mapping[str, str] = Field({}, description="each pool's URL, with the host on which it listens")
    memberships: tuple[MembershipRow, ...] = ()
    cluster: ClusterView | None = Field(None, description="null without a cluster")
    subscriptions: SubscriptionsView | None = Field(None, description="null if no pool has subscriptions")
    panic_threshold: float | None = Field(
        None, description="share of a pool that may be out of service on health grounds, 0 to 1"
    )
