"""Policy: a lookup of a transaction that was just sent waits until a node knows it. See `await_writes` in the policy.

For example, an IOTA node returns a payment's effects once the validators have executed it, but executes it itself half
a second later. The wallet's lookup in between gets "not found". The relay polls for the payment, and repeats the lookup
at the first node that has it."""

from __future__ import annotations

import asyncio
import copy
from itertools import compress

from nodegate.haproxy.contract.attempts import Advice
from nodegate.haproxy.contract.headers import SERVER
from nodegate.haproxy.contract.referrals import Instruction
from nodegate.model.call_stats import RetryReason
from nodegate.relay.jsonrpc import encode_call
from nodegate.relay.requests.results.gaps import Query, ResponseKind, argument
from nodegate.relay.routing import faults, steps, waits
from nodegate.relay.routing.context import RoutingContext
from nodegate.relay.routing.ports import NodeRequest
from nodegate.relay.routing.probes import form_headers
from nodegate.relay.routing.probing import PROBE_TIMEOUT
from nodegate.relay.routing.recent import PROBE_INTERVAL

WAIT = 3.0
"""Seconds to wait for the transaction. An IOTA node needs up to one."""


async def retry_when_known(ctx: RoutingContext) -> Instruction | None:
    """Repeat a lookup once a node knows what was just sent. Return None if none does in time."""
    server = await await_known(ctx, ctx.referral.server)
    # The miss counts as a stale response, so that it uses up none of the retries for the call's other items.
    return await steps.take(ctx, steps.Step(RetryReason.OLDER, Advice(server))) if server else None


async def await_known(ctx: RoutingContext, lacking: str) -> str:
    """Wait for a server that knows the call's just sent items, after the server `lacking` has missed some item. Return
    "" if the call has no such items, has waited before, or no server knows them in time."""
    has_waited = lacking in ctx.discarded_as(RetryReason.OLDER)
    if "1" not in ctx.referral.awaited or not ctx.rules.awaited_ids or has_waited or not ctx.query.params:
        return ""
    query = _for_sent_items(ctx.query, ctx.referral.awaited)
    # Also poll a node that is ahead, and a least-pruned one: a write's result names old transactions too.
    others = [] if ctx.referral.is_paid or not ctx.referral.retries else faults.candidates(ctx)
    ahead = [node.server for node in others if str(node.id) in ctx.referral.alternatives.split()]
    oldest = sorted((node.server for node in others), key=lambda server: ctx.holdings_of(server).ranks)
    servers = list(dict.fromkeys([lacking, *ahead[:1], *oldest[:1]]))
    for delay in waits.delays(ctx, WAIT, shortest=PROBE_INTERVAL):
        await waits.pause(ctx, delay)
        are_known = await asyncio.gather(*(_is_known(ctx, query, server) for server in servers))
        if any(are_known):
            return next(compress(servers, are_known))
    return ""


def _for_sent_items(query: Query, marks: str) -> Query:
    """Return a call that finds nothing until a node knows the just sent items, which `marks` flags with `1`."""
    if query.rules.transaction_lookup:  # the call's own result can be empty for a known transaction too
        return query._replace(method=query.rules.transaction_lookup, params=[query.since])
    params = copy.deepcopy(query.params)
    if isinstance(ids := argument(params, query.rules.awaited_ids), list):
        ids[:] = compress(ids, map(int, marks))
    return query._replace(params=params)


async def _is_known(ctx: RoutingContext, query: Query, server: str) -> bool:
    pool = ctx.referral.pool
    request = NodeRequest(body=encode_call(query.method, query.params), headers=form_headers(ctx.referral))
    response = await ctx.gateway.call(pool, request, {SERVER: server}, PROBE_TIMEOUT)
    if response is None or response.server != server:
        return False
    found = ctx.gateway.classify(pool, response.status, response.start)
    gaps = query.gaps(server, response.status, response.start, found, is_whole=response.is_whole)
    return gaps.kind is ResponseKind.RESULT and not gaps.unfound
