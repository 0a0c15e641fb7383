"""Everything outside that the routing policies need. Tests replace it, and so run in virtual time."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple, Protocol

from nodegate.common.model import Heights
from nodegate.common.model.node_errors import Classification
from nodegate.haproxy.contract.attempts import Advice
from nodegate.haproxy.contract.decision import BatchCall
from nodegate.haproxy.contract.referrals import RecordQuery, RecordText, Referral
from nodegate.haproxy.contract.result_rules import ResultRules
from nodegate.relay.members import Members
from nodegate.relay.requests.results.doubts import Doubts
from nodegate.relay.requests.sending.job import Job
from nodegate.relay.subscriptions.log_index import NodeIndex


class NodeRequest(NamedTuple):
    """One of the gateway's own cheap reads. Without a body, it is a GET."""

    target: str = "/"
    body: bytes = b""
    headers: tuple[tuple[str, str], ...] = ()


class Response(NamedTuple):
    """`start` is the body, or only its beginning unless it `is_whole`. `server_id` and `server` name the node.
    `waited_ms` is how long an executor's request has waited for nodes by now."""

    status: int
    headers: Mapping[str, str]
    start: bytes
    is_whole: bool = True
    server_id: int = 0
    server: str = ""
    waited_ms: int = 0

    @property
    def body(self) -> bytes | None:
        """None if it is too large to replace a response."""
        return self.start if self.is_whole else None


class Gateway(Protocol):
    """HAProxy, and through it the nodes."""

    def now(self) -> float:
        """Monotonic seconds."""

    async def sleep(self, seconds: float) -> None: ...

    async def read_record(self, query: RecordQuery) -> RecordText:
        """Raises OSError."""

    async def call(
        self, pool: str, request: NodeRequest, node: Mapping[str, str], within: float
    ) -> Response | None:
        """Send a request to the node that these headers choose. None if it fails, or takes over `within` seconds.
        A distant node gets longer."""

    async def log_states(self, pool: str, block: str, servers: Sequence[str]) -> dict[str, NodeIndex] | None:
        """As `LogIndex.states`. None if the relay's main process, which makes the checks, does not respond."""

    async def execute(self, referral: Referral, job: Job, advice: Advice) -> Response | None:
        """Run the executor for the referred request. None if no node has responded."""

    def classify(self, pool: str, status: int, body: bytes) -> Classification: ...

    def calls_in(self, referral: Referral, heights: Heights | None = None) -> Sequence[BatchCall]:
        """The calls of the referred request, each with its own decision for these `heights`; by default the pool's."""

    def policy_of(self, pool: str) -> str: ...

    def members(self, pool: str) -> Members: ...

    def doubts(self, pool: str) -> Doubts: ...

    def result_rules(self, pool: str, method: str) -> ResultRules | None: ...
