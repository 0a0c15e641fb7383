"""The I/O behind the relay's routing decisions: queries to the guard and requests to nodes, over HAProxy's sockets."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from http import HTTPStatus

from nodegate.haproxy.contract.attempts import Advice, parse_responder
from nodegate.haproxy.contract.decision import BatchCall
from nodegate.haproxy.contract.headers import ANSWERED, CLIENT, LOG_INDEX, PICK, POOL, SERVER, URGENT
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.contract.referrals import RecordQuery, RecordText, Referral
from nodegate.haproxy.contract.result_rules import ResultRules
from nodegate.model.call_stats import CallOutcome
from nodegate.model.node_errors import Classification
from nodegate.relay.billing import Bill
from nodegate.relay.http.client import Client
from nodegate.relay.http.messages import Fields
from nodegate.relay.members import Members
from nodegate.relay.memory.budget import MemoryBudget, OverBudget
from nodegate.relay.requests.results.doubts import Doubts
from nodegate.relay.requests.results.pools import Pools, Results
from nodegate.relay.requests.sending.executor import Executor
from nodegate.relay.requests.sending.job import Job
from nodegate.relay.requests.sending.own_reads import exchange, read_record
from nodegate.relay.requests.sending.pipeline import run_job
from nodegate.relay.requests.sending.sender import parse_heights
from nodegate.relay.routing.index_states import IndexState, NodeIndex
from nodegate.relay.routing.ports import NodeRequest, Response

LOG_CHECK_TIMEOUT = 10.0


class HaproxyGateway:
    """Gives the relay's routing decisions access to the guard and the nodes, over HAProxy's sockets. `calls` is the
    HTTP client for the frontend that takes clients' requests back from the relay."""

    def __init__(self, paths: Paths, calls: Client, budget: MemoryBudget, guards: Pools) -> None:
        self._calls = calls
        self._reads = Client(paths.reads_socket)
        self._main_process = Client(paths.subscriptions_socket)
        self._budget = budget
        self._guards = guards

    def close(self) -> None:
        self._reads.close()
        self._main_process.close()

    def now(self) -> float:
        return asyncio.get_running_loop().time()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def read_record(self, query: RecordQuery) -> RecordText:
        return await read_record(self._reads, query)

    async def call(
        self, pool: str, request: NodeRequest, node: Mapping[str, str], within: float
    ) -> Response | None:
        fields = {
            "host": "reads",
            POOL: pool,
            CLIENT: "127.0.0.1",
            URGENT: "1",
            **dict(request.headers),
            **node,
        }
        method = "POST" if request.body else "GET"
        try:
            async with asyncio.timeout(within + self.members(pool).allowance(node.get(SERVER, ""))):
                return await _exchange(self._reads, method, request.target, fields.items(), request.body)
        except OSError:
            return None

    async def log_states(self, pool: str, block: str, servers: Sequence[str]) -> dict[str, NodeIndex] | None:
        fields = [("host", "relay"), (POOL, pool), (LOG_INDEX, " ".join([block, *servers]))]
        try:
            async with asyncio.timeout(LOG_CHECK_TIMEOUT):
                response = await _exchange(self._main_process, "GET", "/", fields, b"")
        except OSError:
            return None
        if response.status != HTTPStatus.OK:
            return None
        lines = (line.split(" ") for line in response.start.decode().splitlines())
        return {
            server: NodeIndex(IndexState(state), int(height), name) for state, height, name, server in lines
        }

    async def execute(self, referral: Referral, job: Job, advice: Advice) -> Response | None:
        with self._budget.reserve(referral.client) as reservation, Bill(referral.pool) as bill:
            pool = referral.pool
            results = Results(self._guards, pool, partial(parse_heights, referral.heights))
            executor = Executor(self._calls, reservation, bill, partial(self._guards.for_pool, pool))
            try:
                response = await run_job(executor, job, results, advice)
            except (OSError, OverBudget):
                return None
            with response:
                # HAProxy returns this header if the lane has no node left for the request.
                if PICK in response.headers:
                    return None
                fits = response.rest is None and len(response.body) <= referral.max_reply_bytes
                start = bytes(response.body[: referral.max_reply_bytes])
                result = _response(response.status, response.headers, start, is_whole=fits)
                return result._replace(waited_ms=executor.waited_ms)

    def classify(self, pool: str, status: int, body: bytes) -> Classification:
        guard = self._guards.for_pool(pool)
        return guard.classify(status, body) if guard else Classification(outcome=CallOutcome.OK)

    def calls_in(self, referral: Referral) -> Sequence[BatchCall]:
        guard = self._guards.for_pool(referral.pool)
        heights = parse_heights(referral.heights)
        return guard.validate_calls((), referral.body or b"", heights=heights) if guard else ()

    def policy_of(self, pool: str) -> str:
        return self._guards.policy_of(pool)

    def members(self, pool: str) -> Members:
        return self._guards.members.of(pool)

    def doubts(self, pool: str) -> Doubts:
        return self._guards.doubts[pool]

    def result_rules(self, pool: str, method: str) -> ResultRules | None:
        return self._guards.result_rules(pool).get(method)


async def _exchange(client: Client, method: str, target: str, fields: Fields, body: bytes) -> Response:
    """Send an HTTP request, and read its whole response. Raises OSError."""
    reply, text = await exchange(client, method, target, fields, body)
    return _response(reply.status, reply.headers, text, is_whole=True)


def _response(status: int, headers: Mapping[str, str], start: bytes, *, is_whole: bool) -> Response:
    number, server, _ = parse_responder(headers.get(ANSWERED, ""))
    return Response(status, headers, start, is_whole, number, server)
