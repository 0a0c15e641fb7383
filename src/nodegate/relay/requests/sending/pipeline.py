"""Sends a request through HAProxy with retries, and then completes its response in one of two steps.

One step repeats the calls of a batch that have failed. The other adds the fields that a transaction's result lacks. The
client is not charged for the further requests of either."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from nodegate.haproxy.contract.attempts import Advice, Attempt, parse_attempts
from nodegate.haproxy.contract.headers import ANSWERED, CHARGED, FILL, PICK, RESENT, RULE, TRIED
from nodegate.haproxy.contract.limits import INSPECTED_BYTES
from nodegate.haproxy.contract.result_rules import FillRule
from nodegate.haproxy.guard import receipts
from nodegate.haproxy.guard.library import Guard
from nodegate.model.call_stats import RetryReason
from nodegate.model.lanes import HISTORY_LANE
from nodegate.relay.billing import Bill
from nodegate.relay.jsonrpc import join_batch
from nodegate.relay.memory.budget import OverBudget
from nodegate.relay.requests.messages.bodies import HttpResponse, Read, without_framing
from nodegate.relay.requests.messages.scanner import is_array
from nodegate.relay.requests.results.gaps import Gaps, ResponseKind
from nodegate.relay.requests.results.pools import Results
from nodegate.relay.requests.results.transactions import resend_executed, with_missing_fields
from nodegate.relay.requests.sending.acceptance import NO_ERROR, Verdict, verdict_on
from nodegate.relay.requests.sending.batch_repeats import (
    BatchCalls,
    checked_bytes,
    decision_for_part,
    has_retried_calls,
)
from nodegate.relay.requests.sending.executor import Executor
from nodegate.relay.requests.sending.job import NO_ADVICE, Job, tried_header
from nodegate.relay.requests.sending.judge import GapJudge
from nodegate.relay.requests.sending.preference import PreferredCall, Sent, TrustedNodes

_NOT_FOR_PARTS = frozenset({CHARGED, FILL, TRIED, "accept-encoding"})
"""Headers of a batch that are left out when some of its calls are repeated."""


async def run_job(
    executor: Executor, job: Job, results: Results | None = None, advice: Advice = NO_ADVICE
) -> HttpResponse:
    """Send a request with retries, and complete its response: repeat a batch's failed calls, or add a transaction's
    missing fields. Raises OverBudget, and OSError if there is no usable response.

    - `results`: the pool's rules for recognising incomplete results. Without them, results are not checked.
    - `advice`: routing hints. For eth_getLogs, they may give a height that replaces `toBlock: "latest"` in the first
      attempt."""
    return await (await _send(executor, job, results, advice)).completed()


async def run_preferred(executor: Executor, job: Job, results: Results, nodes: TrustedNodes) -> HttpResponse:
    """Like `run_job`, for a call with `prefer_trusted`. The job must have the guard's decision."""
    decision = job.decision
    assert decision is not None
    assert decision.allowed is not None
    transaction = executor.transaction_in(job, decision)
    executors: list[Executor] = []

    async def send(headers: Mapping[str, str]) -> Sent[_Response | None]:
        attempt = replace(job, fields=[*job.fields, *headers.items()])
        sender = executor
        if executors:
            resent = [(RESENT, transaction)] if transaction and TRIED in headers else []
            attempt = replace(
                attempt,
                fields=[*attempt.fields, *resent],
                decision=decision.without_cost().as_already_counted(),
                waited_ms=executors[-1].waited_ms,
            )
            sender = Executor(executor.gateway, executor.reservation, executor.bill, executor.guard)
        executors.append(sender)
        try:
            sent = await _send(sender, attempt, results, NO_ADVICE)
        except OSError:
            return Sent(None, Verdict(fault=RetryReason.FAILED), lambda: None)
        return Sent(sent, _verdict_on(sent.response, executor.guard()), sent.response.close)

    is_repeatable = decision.allowed.idempotent or transaction is not None
    has_retries = results.pools.members.of(results.pool).has_retries
    sent = await PreferredCall(
        nodes, results.pool, decision, send, is_repeatable=is_repeatable and has_retries
    ).run()
    if sent is None:
        raise ConnectionResetError("no node has completed a response")
    if not executor.has_receipt and not dict(job.fields).get(CHARGED):
        executor.bill.replace(decision)
    return await sent.completed()


class _Response(NamedTuple):
    """The response that an executor has accepted."""

    response: HttpResponse
    completed: Callable[[], Awaitable[HttpResponse]]
    """Repeats a batch's failed calls, or adds a transaction's missing fields."""


async def _send(executor: Executor, job: Job, results: Results | None, advice: Advice) -> _Response:
    started = time.monotonic()
    is_batch = is_array(job.body)
    judge = _judge_for(executor, job, results) if results and not is_batch else None
    response, gaps = await executor.run(job, advice, judge)

    async def completed() -> HttpResponse:
        try:
            if is_batch:
                return await _repeat_failed_calls(executor, job, response, started)
            if judge and gaps and (rule := judge.query.rules.fill) and response.rest is None:
                await _complete_transaction(executor, job, response, rule, gaps)
        except BaseException:
            response.close()
            raise
        return response

    return _Response(response, completed)


def _verdict_on(response: HttpResponse, guard: Guard | None) -> Verdict:
    body = response.plain_body()
    found = guard.classify(response.status, body[:INSPECTED_BYTES]) if guard else NO_ERROR
    return verdict_on(response.status, response.headers, body, found)


def _judge_for(executor: Executor, job: Job, results: Results) -> GapJudge | None:
    """Return a checker for missing data if the call's method can return incomplete results, and otherwise None.

    Also return None if the relay has directed the call to a specific node or to the least-pruned nodes, as in a quorum
    read. The code that has done so checks the result itself."""
    if not (by_method := results.rules):
        return None
    method = job.decision.call.method if job.decision else job.call.method
    if method not in by_method or not by_method[method].is_partial:
        return None
    if PICK in dict(job.fields) or (job.decision and job.decision.call.lane == HISTORY_LANE):
        return None
    query = results.query(method, job.call.params)
    return query and GapJudge(query, results.doubts, partial(_follow_up, executor))


async def _complete_transaction(
    executor: Executor, job: Job, response: HttpResponse, rule: FillRule, gaps: Gaps
) -> None:
    """Add the requested fields that a node has omitted from its result for a submitted transaction, such as balance
    changes. `response` is changed in place."""

    async def fetch(body: bytes) -> bytes | None:
        return (await _follow_up(executor, job, body))[1]

    resent = await resend_executed(rule, job.call, fetch) if gaps.kind is ResponseKind.NOT_FOUND else None
    completed = await with_missing_fields(rule, job.call.params, resent or response.plain_body(), fetch)
    if text := completed or resent:
        response.body = text
        response.headers = without_framing(response.headers)


async def _repeat_failed_calls(
    executor: Executor, job: Job, response: HttpResponse, started: float
) -> HttpResponse:
    """Send a read-only batch's failed calls again, and return its response with their new results. So each call fails
    over as it would outside a batch."""
    decision = executor.decision_for(job)
    guard = executor.guard()
    if not (guard and decision and (allowed := decision.allowed) and allowed.idempotent):
        return response
    if not response.is_from_node:
        return response

    async def send(calls: Sequence[bytes], fault: RetryReason | None) -> HttpResponse | None:
        if time.monotonic() - started >= allowed.timeout_ms / 1000:
            return None
        fields = [field for field in job.fields if field[0].lower() not in _NOT_FOR_PARTS]
        fields += tried_header([Attempt(response.server, fault)] if fault else [], NO_ADVICE).items()
        part_decision = decision_for_part(decision, len(calls))
        part = Job(
            target=job.target, fields=fields, body=join_batch(calls), decision=part_decision, is_part=True
        )
        return await _run_free(executor, part)

    attempts = parse_attempts(response.headers.get(TRIED) or response.headers[ANSWERED])
    checked = checked_bytes(job.body, allowed, attempts)
    one_by_one = job.is_part or has_retried_calls(attempts)
    calls = BatchCalls(
        job.body, guard, send, executor.reservation, checked_bytes=checked, one_by_one=one_by_one
    )
    return await calls.completed(response)


async def _follow_up(executor: Executor, job: Job, body: bytes, lane: str = "") -> tuple[str, bytes | None]:
    """Send an extra, free call that checks or completes a request's result. Return (responding server, response body);
    the body is None if no node responds.

    If the client's request is restricted to trusted nodes, so is this call. It carries the guard's decision, so that
    HAProxy sends it straight to a node."""
    decision = executor.decision_for(job)
    if decision is None or (guard := executor.guard()) is None:
        return "", None
    decision = decision.for_follow_up(guard.validate_body(body))
    if lane:
        decision = decision.in_lane(lane)
    fields = [field for field in job.fields if field[0] not in {CHARGED, RESENT, TRIED}]
    call = Job(target=job.target, fields=fields, body=body, decision=decision, read=Read.WHOLE)
    if (response := await _run_free(executor, call)) is None:
        return "", None
    with response:
        return response.server, None if RULE in response.headers else response.plain_body()


async def _run_free(parent: Executor, job: Job) -> HttpResponse | None:
    """Send an extra request that completes a client's request, with retries, and without charging the client. Return
    None if there is no response."""
    free = replace(job, fields=[*job.fields, (CHARGED, receipts.CHARGED)], waited_ms=parent.waited_ms)
    with suppress(OSError, OverBudget), Bill(parent.bill.pool) as bill:
        return await run_job(Executor(parent.gateway, parent.reservation, bill, parent.guard), free)
    return None
