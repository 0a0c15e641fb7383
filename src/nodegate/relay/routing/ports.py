"""The interface through which the routing policies do I/O and read the clock. Tests replace it to run in virtual
time."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple, Protocol

from nodegate.haproxy.contract.attempts import Advice
from nodegate.haproxy.contract.decision import BatchCall
from nodegate.haproxy.contract.referrals import RecordQuery, RecordText, Referral
from nodegate.haproxy.contract.result_rules import ResultRules
from nodegate.model.node_errors import Classification
from nodegate.relay.members import Members
from nodegate.relay.requests.results.doubts import Doubts
from nodegate.relay.requests.sending.job import Job
from nodegate.relay.routing.index_states import NodeIndex


class NodeRequest(NamedTuple):
    """A cheap read that the relay sends to a node on its own behalf. Without a body, it is a GET."""

    target: str = "/"
    body: bytes = b""
    headers: tuple[tuple[str, str], ...] = ()


class Response(NamedTuple):
    """The response to a request that the relay has sent through HAProxy."""

    status: int
    headers: Mapping[str, str]
    start: bytes
    """The body, or only its beginning if `is_whole` is false."""
    is_whole: bool = True
    server_id: int = 0
    server: str = ""
    """HAProxy's name for the node that has responded; "" if none has."""
    waited_ms: int = 0
    """Total milliseconds for which the request has waited for lagging nodes."""

    @property
    def body(self) -> bytes | None:
        """The response's whole body, or None if it is too large for the relay to hand to HAProxy for the client."""
        return self.start if self.is_whole else None


class Gateway(Protocol):
    """The routing policies' access to HAProxy, the guard, the nodes and the clock."""

    def now(self) -> float:
        """The time of a monotonic clock, in seconds."""

    async def sleep(self, seconds: float) -> None: ...

    async def read_record(self, query: RecordQuery) -> RecordText:
        """Fetch the guard's current snapshot of the nodes and the client. Raises OSError."""

    async def call(
        self, pool: str, request: NodeRequest, node: Mapping[str, str], within: float
    ) -> Response | None:
        """Send a request to the node that the headers in `node` select. Return None if it fails, or takes over `within`
        seconds. A distant node gets extra time."""

    async def log_states(self, pool: str, block: str, servers: Sequence[str]) -> dict[str, NodeIndex] | None:
        """Check whether each server has indexed a block's logs. Return None if the relay's main process, which makes
        the checks, does not respond."""

    async def execute(self, referral: Referral, job: Job, advice: Advice) -> Response | None:
        """Send the client's request again through the executor (the relay's retry loop). Return None if no node has
        responded."""

    def classify(self, pool: str, status: int, body: bytes) -> Classification: ...

    def calls_in(self, referral: Referral) -> Sequence[BatchCall]:
        """Split the request into its calls, each with the guard's decision on it."""

    def policy_of(self, pool: str) -> str: ...

    def members(self, pool: str) -> Members: ...

    def doubts(self, pool: str) -> Doubts: ...

    def result_rules(self, pool: str, method: str) -> ResultRules | None: ...
