"""The executor, which is the relay's retry loop: sends a request through HAProxy until a response is acceptable. All
attempts share one deadline, and the client is charged once.

HAProxy sees only the beginning of each response, and marks one that it finds faulty. The executor sees the whole
response, and makes the retry for a fault that either has found. HAProxy itself only retries lost connections, and sends
hedged requests. See docs/decisions/failover.md."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import replace

from nodegate.haproxy.contract.attempts import Advice
from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.errors import BLOCK_UNAVAILABLE
from nodegate.haproxy.contract.headers import CHARGED, DECISION, PICK, RESENT, RULE, TRIED, UNREACHED, WAITED
from nodegate.haproxy.contract.limits import MAX_BUFFERED_BODY_BYTES
from nodegate.haproxy.guard import receipts
from nodegate.haproxy.guard.library import Guard
from nodegate.model.call_stats import RetryReason
from nodegate.relay.billing import Bill, billed_only
from nodegate.relay.http.client import Client
from nodegate.relay.memory.budget import Reservation
from nodegate.relay.requests.messages.bodies import HttpResponse, hold_back, receive
from nodegate.relay.requests.messages.log_range import ending_at
from nodegate.relay.requests.results.gaps import FAILURE, Gaps
from nodegate.relay.requests.sending.acceptance import Rejection, Spent, rejection_of, rejection_of_unsent
from nodegate.relay.requests.sending.job import (
    NO_ADVICE,
    Job,
    decision_header,
    decision_in,
    tried_header,
    waited_in,
)
from nodegate.relay.requests.sending.judge import GapJudge


class _Outcome(NamedTuple):
    """The result of sending a request to one node: its response, and whether that calls for a retry."""

    response: HttpResponse | None
    """The response, or None if the connection was lost."""
    rejection: Rejection | None
    """Why the attempt should be repeated, or None if its response is accepted."""
    gaps: Gaps | None = None
    """What the response lacks. It is only determined for methods whose results may be incomplete."""

    def close(self) -> None:
        if self.response:
            self.response.close()


class Executor:
    """Sends one request through HAProxy, checks the response, and retries if another node may do better.

    - `gateway`: the HTTP client for HAProxy.
    - `reservation`: the share of the memory budget against which responses count.
    - `bill`: collects the charges to the client's API key.
    - `guard`: returns the guard with the pool's policy, or None if that is unavailable."""

    def __init__(
        self, gateway: Client, reservation: Reservation, bill: Bill, guard: Callable[[], Guard | None]
    ) -> None:
        self.gateway = gateway
        self.reservation = reservation
        self.bill = bill
        self.guard = guard
        self.waited_ms = 0
        """Milliseconds that the client's request has waited so far for lagging nodes to catch up, over all its
        attempts."""
        self.has_receipt = False
        """Whether an attempt has had a response, from which the bill learns what to charge."""
        self._returned_decision = ""

    async def run(
        self,
        job: Job,
        advice: Advice = NO_ADVICE,
        judge: GapJudge | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> tuple[HttpResponse, Gaps | None]:
        """Send a request until a response is acceptable, or no retry is left. Return the response for the client, and
        which data it lacks, if that was checked. Raises OverBudget, and OSError if there is no usable response.

        - `advice`: routing hints. For eth_getLogs, they may give a height that replaces `toBlock: "latest"` in the
          first attempt.
        - `judge`: checks each result for missing data. With it, the most complete response is returned, not just the
          last."""
        started = clock()
        spent = Spent()
        self.waited_ms = job.waited_ms
        original = job
        best = last = await self._attempt(_ending_at_head(job, original, advice), judge)
        try:
            while rejection := last.rejection:
                advice = rejection.advice
                if judge and not advice.server and judge.is_settled():
                    break
                spent = spent.after_attempt(clock() - started, rejection, is_lost=last.response is None)
                if (repeat := self._repeat(job, rejection, spent, judge)) is None:
                    if best.gaps and not best.gaps.node_has_data:
                        raise ConnectionResetError("no node with the data has completed a response")
                    break
                job = repeat
                last = await self._attempt(_ending_at_head(job, original, advice), judge)
                if _is_futile(last, best, advice, judge):
                    last.close()
                    break
                best, worse = (last, best) if _is_better(last, best) else (best, last)
                worse.close()
        except BaseException:
            best.close()
            raise
        if best.response is None:
            raise ConnectionResetError("no node has completed a response")
        return best.response, best.gaps

    def decision_for(self, job: Job) -> Decision | None:
        """Return the guard's decision on a request: the one that the relay has attached, or else the one that HAProxy
        has made and returned with the last response."""
        return job.decision or decision_in(self._returned_decision)

    async def _attempt(self, job: Job, judge: GapJudge | None) -> _Outcome:
        """Send the request through HAProxy once, and check whether its response calls for a retry."""
        fields = [*job.fields, *decision_header(job.decision).items(), (WAITED, str(self.waited_ms))]
        try:
            reply = await self.gateway.request(job.method, job.target, fields, job.body, reuse=job.reuse)
        except OSError:
            return _Outcome(None, Rejection())
        self.has_receipt = True
        self.bill.add(reply.headers.pop(CHARGED, ""))
        self._returned_decision = reply.headers.pop(DECISION, "")
        self.waited_ms = max(self.waited_ms, waited_in(reply.headers.pop(WAITED, "")))
        is_unsent = bool(reply.headers.pop(UNREACHED, ""))
        try:
            response = await receive(reply, self.reservation, job.read)
            if response.rest is not None:
                await hold_back(response, self.reservation)
        except OSError:
            return _Outcome(
                None, rejection_of(reply.status, reply.headers, RetryReason.BROKEN, is_unbuffered=False)
            )
        if is_unsent:
            return _Outcome(response, rejection_of_unsent(reply.headers))
        is_unbuffered = len(job.body) > MAX_BUFFERED_BODY_BYTES
        gaps = await judge.gaps(job, response, self.guard()) if judge else None
        fault = gaps.reason if gaps else None
        rejection = rejection_of(reply.status, reply.headers, fault, is_unbuffered=is_unbuffered)
        if TRIED in reply.headers and RULE in reply.headers and reply.headers.get("content-length") == "0":
            # This empty response is only HAProxy's report that it has lost the connection to the node.
            return _Outcome(None, rejection)
        return _Outcome(response, rejection, gaps)

    def _repeat(self, job: Job, rejection: Rejection, spent: Spent, judge: GapJudge | None) -> Job | None:
        """Build the request for a retry. Return None if the retry limits are reached, or if it is a write that cannot
        safely be sent twice."""
        # A request that HAProxy has validated itself is retried here only if HAProxy names a node that has failed.
        # Otherwise HAProxy may have passed the request to another of the relay's handlers, which has already made its
        # own retries.
        decision = self.decision_for(job) if rejection.attempts else job.decision
        if decision is None or decision.allowed is None:
            return None
        if not spent.allows_another(decision.allowed.timeout_ms / 1000):
            return None
        advice = rejection.advice._replace(need=judge.needed_data if judge else ())
        headers = tried_header(rejection.attempts, advice)
        if not decision.allowed.idempotent:
            transaction = self.transaction_in(job, decision)
            if transaction is None and not rejection.is_unsent:
                return None
            if transaction is not None and rejection.may_have_arrived:
                headers[RESENT] = transaction
        if advice.lane:
            # The retry goes to another lane, so it has to carry a decision that names this lane. Otherwise HAProxy
            # would validate the request again, and choose its usual lane.
            job = replace(job, decision=decision.in_lane(advice.lane))
        return self._without_cost(job, headers)

    def transaction_in(self, job: Job, decision: Decision) -> str | None:
        """Return the hash of the request's transaction, or None unless it is a single one that may be resent."""
        if decision.is_batch or (guard := self.guard()) is None:
            return None
        return guard.transaction(decision.call.method, job.body)

    def _without_cost(self, job: Job, headers: dict[str, str]) -> Job:
        """Return the request for a retry: with these headers added, and marked so that the client is not charged twice.

        The relay learns what to charge an API key from HAProxy's response. So if no attempt has had a response, the key
        has not paid yet, and the retry is exempt only from the rate limits."""
        decision = job.decision
        if decision is None:
            headers[CHARGED] = receipts.CHARGED
        elif self.has_receipt:
            decision = decision.without_cost()
        else:
            decision = billed_only(decision)
        fields = [field for field in job.fields if field[0] not in headers]
        return replace(job, fields=[*fields, *headers.items()], decision=decision, reuse=False)


def _is_futile(last: _Outcome, best: _Outcome, advice: Advice, judge: GapJudge | None) -> bool:
    """Whether to discard the last retry's response and stop retrying. That is so if HAProxy had no further node, or if
    a third party has returned items that it may have made up."""
    if last.response is None:
        return False
    if PICK in last.response.headers:
        return True
    return judge is not None and not advice.server and judge.is_unproven(best.gaps, last.response)


def _is_better(last: _Outcome, earlier: _Outcome) -> bool:
    """Whether the client should get the last attempt's outcome instead of an earlier one.

    Normally it should. But an earlier result that was merely incomplete is kept until a more complete one arrives. An
    error that ends the retries still replaces such a result if the result could mislead the client. That is so if the
    earlier node has pruned the needed history, or if no node has the needed block."""
    if earlier.gaps is None or earlier.gaps.reason is None:
        return True
    final = None if last.rejection else last.response
    if final and (not earlier.gaps.node_has_data or final.headers.get(RULE) == BLOCK_UNAVAILABLE):
        return True
    return (last.gaps or FAILURE).improves_on(earlier.gaps)


def _ending_at_head(job: Job, original: Job, advice: Advice) -> Job:
    """Return the request with `toBlock: "latest"` replaced by the height `advice.head`, if that is set. Other requests
    are returned unchanged.

    On a fast chain, each retry of eth_getLogs could otherwise end in a newer block, whose logs the node is not known to
    have indexed. Each attempt starts from the original body again, because a reorg may have replaced that block in the
    meantime."""
    if not advice.head or (body := ending_at(original.call, advice.head)) is None:
        return job
    return replace(job, body=body, decision=job.decision and job.decision.requiring(advice.head))
