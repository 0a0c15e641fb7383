"""Quorum reads: a call goes to several nodes, and succeeds only if enough of them return the same."""

from __future__ import annotations

import asyncio
import random
from dataclasses import dataclass, field, replace
from http import HTTPStatus

import aiohttp
from aiohttp import web

from nodegate.common.model.refusals import SERVER_ERROR
from nodegate.haproxy.config.relay.headers import PICK, QUORUM, RESPONDER
from nodegate.haproxy.guard.decision import Decision
from nodegate.haproxy.guard.library import classify
from nodegate.relay.jsonrpc import OVER_BUDGET, error_object, error_responses, parsed_size
from nodegate.relay.memory.budget import OverBudget
from nodegate.relay.requests.responses import CHUNK_BYTES, BodyWriter, HttpResponse
from nodegate.relay.requests.sender import RESPONSE_HEADERS, Sender, heights_of
from nodegate.relay.requests.votes import at_block, vote_of

HEDGE_DELAY = 1.0
"""Seconds without a response after which a further node gets the call."""

SECOND_ROUND_DELAY = 0.5
"""Seconds before nodes that disagree get the call again: one of them may have been importing a block."""

SPARE_NODES = 2
"""How many nodes that fail are replaced by others."""

OUTVOTED, FAILED = "outvoted", "failed"
"""The first word of a report in the header `QUORUM`. A sentence for the operator follows."""


@dataclass(slots=True)
class _Round:
    """`groups` are the ids of the nodes by their vote, and `responses` has one for each vote. `refusal` is the gateway's
    response to one of the calls, if it has refused any for a limit."""

    needed: int
    groups: dict[bytes, list[str]] = field(default_factory=dict)
    responses: dict[bytes, HttpResponse] = field(default_factory=dict)
    refusal: HttpResponse | None = None

    @property
    def voters(self) -> int:
        return sum(map(len, self.groups.values()))

    @property
    def lacking(self) -> int:
        """The votes that the largest group still needs."""
        return self.needed - max(map(len, self.groups.values()), default=0)

    @property
    def winner(self) -> HttpResponse | None:
        agreed = (vote for vote, nodes in self.groups.items() if len(nodes) >= self.needed)
        return next((self.responses[vote] for vote in agreed), None)

    @property
    def sides(self) -> str:
        groups = sorted(map(sorted, self.groups.values()), key=lambda nodes: (-len(nodes), nodes))
        return " against ".join(", ".join(nodes) for nodes in groups)

    def add(self, node: str, vote: bytes, response: HttpResponse) -> None:
        # HAProxy goes on to another node if the chosen one refuses the connection.
        if not any(node in nodes for nodes in self.groups.values()):
            self.groups.setdefault(vote, []).append(node)
            self.responses.setdefault(vote, response)


async def handle_quorum_read(sender: Sender, decision: Decision, body: bytes) -> web.StreamResponse:
    """Respond with what `decision.allowed.nodes` nodes agree on, or with an error. The call is charged once."""
    assert decision.allowed is not None
    needed, method = decision.allowed.nodes, decision.call.method
    # HAProxy must not move a call to a node that votes anyway.
    decision = replace(decision, allowed=replace(decision.allowed, idempotent=False))
    try:
        votes = await _vote(sender, decision, body, needed)
        if votes.winner is None and len(votes.groups) > 1:
            await asyncio.sleep(SECOND_ROUND_DELAY)
            body = at_block(body, heights_of(sender.request).head)
            votes = await _vote(sender, decision.without_cost(), body, needed)
    except OverBudget:
        return web.Response(body=error_responses([decision.id], OVER_BUDGET), headers=RESPONSE_HEADERS)
    if votes.winner is not None:
        report = {QUORUM: f"{OUTVOTED} nodes disagree on {method}: {votes.sides}"}
        writer = BodyWriter(sender.request, RESPONSE_HEADERS | (report if len(votes.groups) > 1 else {}))
        await writer.write(votes.winner.body)
        return await writer.end()
    if votes.refusal is not None:
        return await sender.relay(votes.refusal, decision.id)
    problem = f"no quorum for {method}: {needed} nodes must agree, but " + (
        f"{votes.voters} returned {len(votes.groups)} different results"
        if len(votes.groups) > 1
        else f"only {votes.voters} returned a result"
    )
    return web.Response(
        body=error_responses([decision.id], error_object(SERVER_ERROR, problem)),
        headers={**RESPONSE_HEADERS, QUORUM: f"{FAILED} {problem}: {votes.sides or 'none'}"},
    )


async def _vote(sender: Sender, decision: Decision, body: bytes, needed: int) -> _Round:
    """Call `needed` nodes, and more while they fail, are slow or disagree. At most `2 * needed - 1` vote, so that two
    results cannot both have a quorum. Raises OverBudget."""
    votes, max_voters, seed = _Round(needed), 2 * needed - 1, random.randrange(1000)
    calls: set[asyncio.Task[HttpResponse | None]] = set()
    started, max_calls, is_slow = 0, max_voters + SPARE_NODES, False
    try:
        while votes.lacking > 0:
            wanted = min(max(votes.lacking, len(calls) + is_slow), max_voters - votes.voters)
            while len(calls) < wanted and started < max_calls:
                charged = decision.without_cost() if started else decision
                calls.add(asyncio.create_task(_call(sender, charged, body, f"{seed} {started}")))
                started += 1
            if not calls:
                break
            done, _ = await asyncio.wait(calls, timeout=HEDGE_DELAY, return_when=asyncio.FIRST_COMPLETED)
            is_slow = not done
            for call in done:
                calls.remove(call)
                if (response := call.result()) is None:
                    continue
                if PICK in response.headers:  # the lane has no further node
                    max_calls = started
                else:
                    await _count(votes, response, sender, decision.call.method)
    finally:
        for call in calls:
            call.cancel()
        await asyncio.gather(*calls, return_exceptions=True)
    return votes


async def _call(sender: Sender, decision: Decision, body: bytes, pick: str) -> HttpResponse | None:
    try:
        async with sender.send(body, decision, whole=True, node={PICK: pick}) as response:
            return response
    except (aiohttp.ClientError, OSError):
        return None


async def _count(votes: _Round, response: HttpResponse, sender: Sender, method: str) -> None:
    """Add a response to the votes, unless it is the gateway's own or shows a fault of its node. Raises OverBudget."""
    node, start = response.headers.get(RESPONDER), bytes(response.body[:CHUNK_BYTES])
    if node is None and response.status == HTTPStatus.TOO_MANY_REQUESTS:
        votes.refusal = response
    if node is None or response.status != HTTPStatus.OK or "x-nodegate-rule" in response.headers:
        return
    if classify("", response.status, start).is_fault:
        return
    vote = next((vote for vote, other in votes.responses.items() if other.body == response.body), None)
    if vote is None:
        with sender.reservation.budget.reserve(sender.reservation.client) as parsed:
            await parsed.grow(parsed_size(response.body))
            vote = await asyncio.to_thread(vote_of, response.body)
    if vote is not None:
        votes.add(node, vote, response)
