"""The executor: sends a client's request through HAProxy until a response is accepted, under one deadline and one bill.

For each attempt, the request's lane has `relay.routing` select the node, and checks the beginning of the response. The
executor has the whole request and sees the whole response. It alone repeats an attempt whose response is rejected;
HAProxy only retries lost connections, and hedges. See docs/decisions/failover.md."""

from __future__ import annotations

import base64
import time
import zlib
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from nodegate.common.model.call_stats import RetryReason
from nodegate.common.model.holdings import Need
from nodegate.common.model.lanes import HISTORY_LANE
from nodegate.haproxy.contract.attempts import (
    Advice,
    Attempt,
    format_advice,
    format_attempts,
    parse_attempts,
    parse_responder,
)
from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import (
    ANSWERED,
    CHARGED,
    DECISION,
    FILL,
    PICK,
    RESENT,
    RULE,
    TRIED,
    WAITED,
)
from nodegate.haproxy.contract.limits import INSPECTED_BYTES, MAX_BUFFERED_BODY_BYTES
from nodegate.haproxy.guard import receipts
from nodegate.haproxy.guard.library import Guard
from nodegate.relay.billing import Bill, billed_only
from nodegate.relay.http.client import Client
from nodegate.relay.http.messages import Fields
from nodegate.relay.jsonrpc import join_batch
from nodegate.relay.memory.budget import OverBudget, Reservation
from nodegate.relay.requests.messages.bodies import (
    GZIP_OR_ZLIB,
    MAX_HELD_BYTES,
    HttpResponse,
    Read,
    hold_back,
    receive,
    without_framing,
)
from nodegate.relay.requests.messages.log_range import ending_at
from nodegate.relay.requests.messages.scanner import is_array
from nodegate.relay.requests.results.gaps import FAILURE, Gaps, Query, Worth
from nodegate.relay.requests.results.pools import Results
from nodegate.relay.requests.results.transactions import executed, filled
from nodegate.relay.requests.sending.acceptance import Rejection, Spent, rejection_of
from nodegate.relay.requests.sending.batch_repeats import (
    BatchCalls,
    checked_bytes,
    decision_for_part,
    has_retried_calls,
)

NO_ADVICE = Advice()

NO_BLOCK = "block-unavailable"

_NOT_FOR_PARTS = frozenset({CHARGED, FILL, TRIED, "accept-encoding"})


class Job(Struct, frozen=True, kw_only=True):
    """A request for HAProxy, which validates it unless it has a `decision`. With `reuse`, its first attempt may take an
    idle connection. `waited_ms` is how long the client's request has waited for nodes before this job. One that
    `is_part` repeats some calls of another job's batch."""

    method: str = "POST"
    target: str
    fields: Fields
    body: bytes
    decision: Decision | None = None
    read: Read = Read.FIRST_CHUNK
    reuse: bool = False
    waited_ms: int = 0
    is_part: bool = False


class _Outcome(NamedTuple):
    """An attempt's `response`, unless it is lost, and its `rejection`, unless it is accepted. `gaps` are set if the
    method's results may have any."""

    response: HttpResponse | None
    rejection: Rejection | None
    gaps: Gaps | None = None

    def replaces(self, earlier: _Outcome) -> bool:
        """A response with gaps is kept until a better one arrives. One that does not count gives way even to an error."""
        if earlier.gaps is None or earlier.gaps.reason is None:
            return True
        final = None if self.rejection else self.response
        if final and (not earlier.gaps.counts or final.headers.get(RULE) == NO_BLOCK):
            return True
        return (self.gaps or FAILURE).improves_on(earlier.gaps)

    def close(self) -> None:
        if self.response:
            self.response.close()


def decision_header(decision: Decision | None) -> dict[str, str]:
    """Saves HAProxy from validating a returning request again."""
    if decision is None:
        return {}
    return {DECISION: base64.b64encode(decision.serialize().encode()).decode()}


def decision_in(header: str) -> Decision | None:
    """The reverse of `decision_header`. None also for that of an earlier release, which names no route."""
    with suppress(ValueError):
        return Decision.parse(base64.b64decode(header).decode())
    return None


def waited_in(header: str) -> int:
    """The value of `WAITED`; 0 if it is absent, as with an HAProxy of an earlier release."""
    with suppress(ValueError):
        return max(0, int(header))
    return 0


class Executor:
    """Runs one job. Responses count against `reservation`, and the receipt goes on `bill`. `guard` returns the guard of
    the request's pool, if that is available. `waited_ms` is the job's, plus what its attempts have waited."""

    def __init__(
        self,
        gateway: Client,
        reservation: Reservation,
        bill: Bill,
        guard: Callable[[], Guard | None],
        results: Results | None = None,
    ) -> None:
        self.waited_ms = 0
        self._results = results
        self._query: Query | None = None  # only for a method whose results may have gaps
        self._judged: list[Gaps] = []
        self._gateway = gateway
        self._reservation = reservation
        self._bill = bill
        self._guard = guard
        self._has_receipt = False
        self._lanes_decision = ""  # the header, for a job that has none

    async def run(
        self, job: Job, advice: Advice = NO_ADVICE, clock: Callable[[], float] = time.monotonic
    ) -> HttpResponse:
        """The accepted response, or else the last or the most complete one. The `advice` is for the first attempt. Raises
        OverBudget, and OSError if there is no response."""
        started = clock()
        spent = Spent()
        self.waited_ms = job.waited_ms
        first_job = job
        self._query = self._query_of(job)
        best = last = await self._attempt(_ending_at_head(job, advice))
        try:
            while last.rejection and not self._is_settled(last.rejection):
                spent = spent.after_attempt(clock() - started, last.rejection, is_lost=last.response is None)
                if (repeat := self._repeat(job, last.rejection, spent)) is None:
                    if best.gaps and not best.gaps.counts:
                        raise ConnectionResetError("no node with the data has completed a response")
                    break
                job = repeat
                advice = last.rejection.advice
                last = await self._attempt(_ending_at_head(job, advice))
                has_no_node = last.response and PICK in last.response.headers
                if has_no_node or (not advice.server and self._is_unproven(last, best)):
                    last.close()
                    break
                if last.replaces(best):
                    best.close()
                    best = last
                else:
                    last.close()
            if best.response and best.gaps:
                await self._fill(first_job, best.response, best.gaps)
            if best.response and is_array(job.body):
                return await self._with_repeated_calls(first_job, best.response, lambda: clock() - started)
        except BaseException:
            best.close()
            raise
        if best.response is None:
            raise ConnectionResetError("no node has completed a response")
        return best.response

    async def _attempt(self, job: Job) -> _Outcome:
        fields = [*job.fields, *decision_header(job.decision).items(), (WAITED, str(self.waited_ms))]
        try:
            reply = await self._gateway.request(job.method, job.target, fields, job.body, reuse=job.reuse)
        except OSError:
            return _Outcome(None, Rejection())
        self._has_receipt = True
        self._bill.add(reply.headers.pop(CHARGED, ""))
        self._lanes_decision = reply.headers.pop(DECISION, "")
        self.waited_ms = max(self.waited_ms, waited_in(reply.headers.pop(WAITED, "")))
        try:
            response = await receive(reply, self._reservation, job.read)
            if response.rest is not None:
                await hold_back(response, self._reservation)
        except OSError:
            return _Outcome(
                None, rejection_of(reply.status, reply.headers, RetryReason.BROKEN, is_unbuffered=False)
            )
        is_unbuffered = len(job.body) > MAX_BUFFERED_BODY_BYTES
        gaps = await self._gaps(job, response)
        fault = gaps.reason if gaps else None
        rejection = rejection_of(reply.status, reply.headers, fault, is_unbuffered=is_unbuffered)
        if TRIED in reply.headers and RULE in reply.headers and reply.headers.get("content-length") == "0":
            return _Outcome(None, rejection)  # only the lane's report of a lost connection
        return _Outcome(response, rejection, gaps)

    def _query_of(self, job: Job) -> Query | None:
        """None also if the job's sender has chosen its nodes, and so judges the response itself."""
        if self._results is None or is_array(job.body):
            return None
        query = self._results.query(job.body, job.decision, only_partial=True)
        if query is None or any(name == PICK for name, _ in job.fields):
            return None
        return None if job.decision and job.decision.call.lane == HISTORY_LANE else query

    async def _gaps(self, job: Job, response: HttpResponse) -> Gaps | None:
        """What a node's response lacks. None unless the method's results may have gaps, or if the lane has found a fault."""
        headers = response.headers
        if not (self._query and self._results and (guard := self._guard())):
            return None
        rejected = parse_attempts(headers.get(TRIED, ""))
        is_fault = bool(rejected) and rejected[-1].reason is not RetryReason.BEHIND
        if is_fault or RULE in headers or ANSWERED not in headers:
            return None
        text = _text_of(response)
        found = guard.classify(response.status, text[:INSPECTED_BYTES])
        is_whole = response.rest is None and len(text) < MAX_HELD_BYTES
        gaps = self._query.gaps(_server_of(response), response.status, text, found, is_whole=is_whole)
        if is_whole:
            node = partial(self._fetch, job)
            archive = partial(self._fetch_old, job, gaps.need)
            gaps = await self._results.doubts.cleared(self._query, gaps, text, node, archive)
        self._judged.append(gaps)
        return gaps

    def _is_settled(self, rejection: Rejection) -> bool:
        return (
            self._query is not None and not rejection.advice.server and self._query.is_settled(self._judged)
        )

    def _is_unproven(self, last: _Outcome, best: _Outcome) -> bool:
        if not (self._query and best.gaps and last.response):
            return False
        return self._query.is_unproven(best.gaps, _server_of(last.response), _text_of(last.response))

    async def _fill(self, job: Job, response: HttpResponse, gaps: Gaps) -> None:
        """Complete the response to a transaction. The calls for that are free."""
        if self._query is None or (rule := self._query.rules.fill) is None or response.rest is not None:
            return
        fetch = partial(self._fetch, job)
        resent = await executed(rule, job.body, fetch) if gaps.worth is Worth.NOT_FOUND else None
        if text := await filled(rule, self._query.params, resent or _text_of(response), fetch) or resent:
            response.body = text
            response.headers = without_framing(response.headers)

    async def _fetch(self, job: Job, body: bytes) -> bytes | None:
        """The response to another call for the job's client; None if the gateway refuses it, or there is none."""
        return (await self._call(job, body))[1]

    async def _fetch_old(self, job: Job, need: Need, body: bytes) -> bytes | None:
        """The same from a node with the needed data, which may be behind."""
        server, text = await self._call(job, body, HISTORY_LANE)
        return text if self._query and self._query.has(need, server) else None

    async def _call(self, job: Job, body: bytes, lane: str = "") -> tuple[str, bytes | None]:
        """The server and its response. The call carries a decision, so it keeps the job's trust and gets no executor of its own."""
        decision = job.decision or decision_in(self._lanes_decision)
        if decision is None or (guard := self._guard()) is None:
            return "", None
        decision = decision.for_follow_up(guard.validate_body(body))
        fields = [field for field in job.fields if field[0] not in {CHARGED, RESENT, TRIED}]
        call = Job(
            target=job.target,
            fields=fields,
            body=body,
            decision=decision.in_lane(lane) if lane else decision,
            read=Read.WHOLE,
            waited_ms=self.waited_ms,
        )
        if (response := await self._run_free(call)) is None:
            return "", None
        with response:
            return _server_of(response), None if RULE in response.headers else _text_of(response)

    async def _with_repeated_calls(
        self, job: Job, response: HttpResponse, elapsed: Callable[[], float]
    ) -> HttpResponse:
        """The response to a batch, in which each call has the outcome that it would have alone."""
        decision = job.decision or decision_in(self._lanes_decision)
        guard = self._guard()
        if not (guard and decision and (allowed := decision.allowed) and allowed.idempotent):
            return response
        if ANSWERED not in response.headers or RULE in response.headers:  # it is not a node's
            return response

        fields = [field for field in job.fields if field[0].lower() not in _NOT_FOR_PARTS]
        server = parse_responder(response.headers[ANSWERED]).server

        async def send(calls: Sequence[bytes], fault: RetryReason | None) -> HttpResponse | None:
            if elapsed() >= allowed.timeout_ms / 1000:
                return None
            tried = tried_header([Attempt(server, fault)] if fault else [], NO_ADVICE)
            part = Job(
                target=job.target,
                fields=[*fields, *tried.items()],
                body=join_batch(calls),
                decision=decision_for_part(decision, len(calls)),
                waited_ms=self.waited_ms,
                is_part=True,
            )
            return await self._run_free(part)

        attempts = parse_attempts(response.headers.get(TRIED) or response.headers[ANSWERED])
        calls = BatchCalls(
            job.body,
            guard,
            send,
            self._reservation,
            checked_bytes=checked_bytes(job.body, allowed, attempts),
            one_by_one=job.is_part or has_retried_calls(attempts),
        )
        return await calls.completed(response)

    async def _run_free(self, job: Job) -> HttpResponse | None:
        """Run a further job for the same client, which is not billed. None if there is no response."""
        free = replace(job, fields=[*job.fields, (CHARGED, receipts.CHARGED)])
        with suppress(OSError, OverBudget), Bill(self._bill.pool) as bill:
            return await Executor(self._gateway, self._reservation, bill, self._guard).run(free)
        return None

    def _repeat(self, job: Job, rejection: Rejection, spent: Spent) -> Job | None:
        """The job for the next attempt; None if the request must not be sent again."""
        guard = self._guard()
        decision = job.decision
        # Without a decision, a request may have returned to the relay, where it has had an executor of its own.
        if decision is None and rejection.attempts:
            decision = decision_in(self._lanes_decision)
        if decision is None or decision.allowed is None:
            return None
        if not spent.allows_another(decision.allowed.timeout_ms / 1000):
            return None
        need = dict.fromkeys(data for each in self._judged if not each.counts for data in each.need.data)
        headers = tried_header(rejection.attempts, rejection.advice._replace(need=tuple(need)))
        if not decision.allowed.idempotent:
            if guard is None or decision.is_batch:
                return None
            if (transaction := guard.transaction(decision.call.method, job.body)) is None:
                return None
            if rejection.may_have_arrived:
                headers[RESENT] = transaction
        if rejection.advice.lane:  # HAProxy would validate the job again, and return it to its own lane
            job = replace(job, decision=decision.in_lane(rejection.advice.lane))
        return self._free(job, headers)

    def _free(self, job: Job, headers: dict[str, str]) -> Job:
        """The job with these headers, and without its cost. An API key's receipt comes only with a reply."""
        decision = job.decision
        if decision is None:
            headers[CHARGED] = receipts.CHARGED
        elif self._has_receipt:
            decision = decision.without_cost()
        else:
            decision = billed_only(decision)
        fields = [field for field in job.fields if field[0] not in headers]
        return replace(job, fields=[*fields, *headers.items()], decision=decision, reuse=False)


def tried_header(attempts: Sequence[Attempt], advice: Advice) -> dict[str, str]:
    """The lane gets the part of the advice that the job does not carry out."""
    rest = Advice(advice.server, head_hash=advice.head_hash, need=advice.need)
    return {TRIED: format_attempts(attempts) + format_advice(rest)} if attempts else {}


def _ending_at_head(job: Job, advice: Advice) -> Job:
    """On a fast chain, each repeat of a range up to `latest` could end in another unchecked block, so it ends at the advised
    head. That holds for one attempt: if it fails, a reorg may have replaced the head."""
    if not advice.head or (body := ending_at(job.body, advice.head)) is None:
        return job
    return replace(job, body=body, decision=job.decision and job.decision.requiring(advice.head))


def _server_of(response: HttpResponse) -> str:
    return parse_responder(response.headers.get(ANSWERED, "")).server


def _text_of(response: HttpResponse) -> bytes:
    is_compressed = "content-encoding" in response.headers
    return inflated(response.body, MAX_HELD_BYTES) if is_compressed else bytes(response.body)


def inflated(body: bytes | bytearray, max_bytes: int) -> bytes:
    """The beginning of a compressed body; empty if the format is unknown or damaged."""
    try:
        return zlib.decompressobj(GZIP_OR_ZLIB).decompress(body, max_bytes)
    except zlib.error:
        return b""
