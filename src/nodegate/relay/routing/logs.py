"""Policy: a call for logs avoids the nodes that have a new block, but have not yet indexed all of its logs.

For example, block 100 has five logs. Node A has the block, but returns only three of them so far, and B returns all
five. A call for the logs up to `latest` goes to B. If B imports block 101 meanwhile, its response may have only a part
of that block's logs. The response is then discarded, and the call is repeated once block 101 has been checked.

So there are two checks. Before the call, the relay asks which nodes have indexed the block
(`subscriptions/log_index.py`). Afterwards, it verifies that no reorg or new block has invalidated that finding."""

from __future__ import annotations

import random
import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from nodegate.haproxy.contract.attempts import Advice, parse_advice
from nodegate.haproxy.contract.limits import MAX_INDEXING_BLOCKS
from nodegate.model.call_stats import RetryReason
from nodegate.relay.block_ids import LATEST
from nodegate.relay.requests.sending.sender import parse_heights
from nodegate.relay.routing import faults, floors, probing, snapshots, waits
from nodegate.relay.routing.blocks import lane_nodes
from nodegate.relay.routing.context import MAX_WAIT, RoutingContext, Unavailable
from nodegate.relay.routing.index_states import IndexState, NodeIndex
from nodegate.relay.routing.recent import MAX_REMEMBERED, LogCheck

NOT_INDEXED = "the logs of the newest blocks are not available yet, try again soon"

MAX_NODES = 16
"""Maximum number of nodes that are asked at once whether they have indexed a block's logs."""

HASH_CHARACTERS = 18
"""Length of the block hash prefix that the relay remembers when it retries a call for logs with a fixed last block
instead of `latest`. The prefix lets it detect a reorg of that block."""

MIN_DELAY = 0.1
"""Minimum seconds between two polls of a request that waits for nodes to index a block's logs. Each poll costs the
nodes several calls."""

PREFERRED_LOOKS = 4
"""Number of polls (about 0.4 s) after which a request that waits for a block's logs to be indexed also considers
deprioritised and backup nodes."""

NODE_TIMEOUT = 2.0

REUSE = 0.1
"""Seconds for which the relay caches which nodes have indexed a block's logs. The cache is not used once a node of the
pool has been seen with a block whose logs it had not fully indexed."""

REPEATABLE_REUSE = 10.0
"""Seconds for which the relay caches that all nodes have indexed a block's logs, for calls that give their last block
by number and that the relay can retry. An outdated entry then costs only one retry."""

FIXED, REORG, NEW = "fixed", "reorg", "new"
"""What can change the last block of a call for logs while the call runs: nothing for a finalized block, a reorg for
another block number, or also a new block for `latest`. These are values of `Check.end`."""

States = Mapping[str, NodeIndex]

_BLOCK_HASH = re.compile(rb'"blockHash"\s*:\s*"(0x[0-9a-fA-F]+)"')
_OPEN_RANGE = re.compile(rb'"toBlock"\s*:\s*"latest"')
_BLOCK_NUMBER = re.compile(rb'"blockNumber"\s*:\s*"0x([0-9a-fA-F]+)"')

_USABLE = frozenset({IndexState.INDEXED, IndexState.UNKNOWN})


class Check(NamedTuple):
    """Which nodes had indexed a block's logs before a call for logs was sent. It is used afterwards to verify that the
    response is complete."""

    block: str
    """The block that was checked: a hex number, a hash or `LATEST`."""
    end: str
    """What can change the last block of the requested range: nothing (`FIXED`), a reorg (`REORG`), or also a new block
    (`NEW`). For a call that names its block by hash, the value is that hash."""
    states: dict[str, NodeIndex]
    """Whether each checked node had indexed the block's logs, by server name."""


# The following functions run before a call for logs is sent, and choose a node that has indexed the requested logs.


async def leave_to_balancing(ctx: RoutingContext) -> bool:
    """True if a call for logs can be left to load balancing, because the client's sticky node has indexed them.

    Checking only that node spares round trips in a pool with distant nodes. If HAProxy nevertheless sends the call to
    another, unchecked node, the relay can retry it."""
    is_unrouted = ctx.ticket.startswith("any") and not ctx.next_server and _is_first_of_executor(ctx)
    if not ctx.referral.logs_method or not is_unrouted or not ctx.distant:
        return False
    home = floors.home_of(ctx)
    if home is None or not ctx.can_serve(home.server) or (last := _last_block(ctx)) is None:
        return False
    return await _has_logs(ctx, home.server, *last)


async def await_logs(ctx: RoutingContext) -> None:
    """Wait until a node has indexed the requested logs, and set `ctx.next_server` to it if other nodes have not. Raises
    Unavailable."""
    if (last := _last_block(ctx)) is None:
        return
    block, end = last
    await probing.find_own_node(ctx)
    for look, delay in enumerate(waits.delays(ctx, MAX_WAIT, shortest=MIN_DELAY)):
        await waits.pause(ctx, delay)
        if (awaited := await _route(ctx, block, end, takes_any=look >= PREFERRED_LOOKS)) is None:
            return
        block = awaited
    raise Unavailable(NOT_INDEXED)


def _last_block(ctx: RoutingContext) -> tuple[str, str] | None:
    """Return the newest block whose logs the request reads, and whether a reorg or a new block can still change it (see
    `Check.end`): for example `("0x64", REORG)`. Return None if the block is so old that all nodes have indexed it."""
    body = ctx.referral.body or b""
    height = ctx.required_block
    is_open = ctx.decision.is_batch and (b'"blockHash"' in body or _OPEN_RANGE.search(body))
    if height is None or is_open:
        return LATEST, _block_hash(ctx) or NEW
    heights = parse_heights(ctx.referral.heights)
    is_final = heights.final is not None and height <= heights.final
    recent = ctx.gateway.members(ctx.referral.pool).indexing_blocks if is_final else MAX_INDEXING_BLOCKS
    if heights.head is not None and height <= heights.head - recent:
        return None
    return hex(height), FIXED if is_final else _block_hash(ctx) or REORG


def _block_hash(ctx: RoutingContext) -> str:
    """The hash of the only block whose logs the request reads, if it names one."""
    body = ctx.referral.body or b""
    if ctx.decision.is_batch:
        _, *calls = body.split(f'"{ctx.referral.logs_method}"'.encode())
        body = calls[0].partition(b"}")[0] if len(calls) == 1 else b""
    found = _BLOCK_HASH.search(body)
    return found[1].decode() if found else ""


async def _route(ctx: RoutingContext, block: str, end: str, *, takes_any: bool) -> str | None:
    """Check once which nodes have indexed the logs of `block`, and route the request to one of them if others have not.

    Return None if the request can be sent now. If it must wait, return the block to check in the next poll. `latest` is
    replaced by its current height where possible, because on a fast chain the newest block might never be indexed in
    time."""
    servers = _servers_to_check(ctx, takes_any=takes_any)
    if not servers or await _stays_with_own_node(ctx, block, end):
        return None
    states = await _check(ctx, block, end, servers[:MAX_NODES])
    if states is None:
        return block
    if block == LATEST and _is_hash(end) and (_has_late_nodes(ctx) or ctx.attempts or _is_new(states, end)):
        return await _route(ctx, end, end, takes_any=takes_any)
    _keep(ctx, Check(block, end, states))
    others = [server for server, index in states.items() if index.state not in _USABLE]
    if not others and not _has_unchecked_nodes(ctx):
        return None
    if usable := await floors.with_floor(ctx, _indexed(ctx, states)):
        ctx.unindexed = set(others)
        if ctx.next_server not in usable:
            ctx.next_server = (
                ctx.own.server if ctx.own and ctx.own.server in usable else random.choice(usable)
            )
        return None
    if await _goes_to_straggler(ctx, Check(block, end, states)):
        return None
    if late := [index.height for index in states.values() if index.state is IndexState.LATE]:
        return hex(max(late)) if block == LATEST else block
    return block if _has_slow_node(states) and _has_late_nodes(ctx) else None


async def _goes_to_straggler(ctx: RoutingContext, check: Check) -> bool:
    """Try to route a call for logs to a distant node that was too slow to respond when all nodes were asked whether
    they have indexed the logs. Ask that node again. If it has the logs and the client's floor, set `ctx.next_server` to
    it and return True."""
    slow = (server for server, index in check.states.items() if index.state is IndexState.SLOW)
    distant = [server for server in slow if server in ctx.distant]
    servers = await floors.with_floor(ctx, distant) if distant else []
    if not servers or not await _has_logs(ctx, servers[0], check.block, check.end):
        return False
    ctx.next_server = servers[0]
    return True


def _servers_to_check(ctx: RoutingContext, *, takes_any: bool) -> list[str]:
    """List the servers to ask whether they have indexed the requested logs. Backups and deprioritised nodes are
    normally left out. They are included with `takes_any`, which is set once the other nodes have kept the request
    waiting. One that the request was already routed to is included too, because it may be the only node with the
    client's floor."""
    chosen = {ctx.next_server, *ctx.discarded_as(RetryReason.OLDER)}
    preferred = [node.server for node in lane_nodes(ctx)]
    others = (node.server for node in lane_nodes(ctx, takes_any=True) if node.server not in preferred)
    further = [server for server in others if takes_any or server in chosen][: MAX_NODES // 2]
    return [*further, *preferred]


async def _stays_with_own_node(ctx: RoutingContext, block: str, end: str) -> bool:
    """True if the request's node is already known, usually by its sticky session, and has indexed the logs of `block`.
    The caller then need not check other nodes. This shortcut is for large pools and those with third parties, where
    checking a fixed set of nodes for every client would overload those few."""
    server = ctx.own.server if ctx.own else _chosen_server(ctx)
    node = ctx.record.nodes.get(server)
    if node is None or not node.is_up or ctx.next_server not in {"", server}:
        return False
    return await _has_logs(ctx, server, block, end)


async def _has_logs(ctx: RoutingContext, server: str, block: str, end: str) -> bool:
    """Check whether `server` has indexed the logs of `block`, and return True if it may take the call. A positive
    result is stored in `ctx.indexed`, to verify the response later."""
    block = end if block == LATEST and _is_hash(end) else block
    states = await _check(ctx, block, end, [server])
    if states is None or not (_indexed(ctx, states) or _is_uncheckable(ctx, server, states)):
        return False
    _keep(ctx, Check(block, end, states))
    return True


def _is_uncheckable(ctx: RoutingContext, server: str, states: States) -> bool:
    """True if the server may take a call for logs unchecked, because no check could show whether a node has indexed
    them. The server must have the requested block. Also, no trusted node of the pool may be known to index a block's
    logs only some time after importing the block."""
    has_no_evidence = all(index.state is IndexState.UNKNOWN for index in states.values())
    return has_no_evidence and ctx.has_block(server) and not _has_late_nodes(ctx)


def _chosen_server(ctx: RoutingContext) -> str:
    """The server that the request is about to go to, in a pool too large to check every node's logs: the one already
    chosen, or else the client's sticky node. Return "" if there is neither, or the pool is small."""
    if not _has_unchecked_nodes(ctx):
        return ""
    home_id = ctx.record.text.home_id if ctx.referral.affinity else 0
    homes = (node.server for node in ctx.record.nodes.values() if node.id == home_id)
    return ctx.referral.pinned or ctx.next_server or next(homes, "")


async def _check(
    ctx: RoutingContext, block: str, end: str, servers: Sequence[str]
) -> dict[str, NodeIndex] | None:
    """Return whether each of `servers` has indexed the logs of `block`, from a recent cached result if possible; None
    if the check fails."""
    checks = ctx.recent.log_checks.setdefault(ctx.referral.pool, {})
    last = checks.get(tuple(servers))
    if last and _is_about(last, block) and not _has_late_nodes(ctx):
        is_recent = ctx.gateway.now() - last.at < _reuse_seconds(ctx, block, end, last.states)
        if is_recent and not (
            block == LATEST and await snapshots.any_node_has(ctx, _newest(last.states) + 1)
        ):
            return last.states
    if (fresh := await _states(ctx, block, servers)) is not None:
        if len(checks) >= MAX_REMEMBERED:
            checks.clear()
        checks[tuple(servers)] = LogCheck(block, ctx.gateway.now(), fresh)
    return fresh


def _is_about(check: LogCheck, block: str) -> bool:
    """True if a cached result on the nodes' indexed logs applies to `block`: it was for that block, or for `latest`
    while all nodes were at that height."""
    heights = {hex(index.height) for index in check.states.values()}
    return check.block == block or (check.block == LATEST and heights == {block})


def _reuse_seconds(ctx: RoutingContext, block: str, end: str, states: States) -> float:
    """Seconds for which this request may rely on `states`, a cached result of which nodes have indexed the logs of
    `block`. It is 0 for a retry, which always checks afresh.

    The time is long if `block` is a number, all nodes had indexed it, and the relay can retry the call. Only a reorg
    can then invalidate the result, and the relay detects that when it verifies the response."""
    if ctx.attempts:
        return 0.0
    if not _is_first_of_executor(ctx) or end != REORG or not states:
        return REUSE
    is_settled = all(
        index.state is IndexState.INDEXED and hex(index.height) == block and index.hash != "-"
        for index in states.values()
    )
    return REPEATABLE_REUSE if is_settled else REUSE


def _keep(ctx: RoutingContext, check: Check) -> None:
    if check.states:
        ctx.indexed = msgspec.json.encode(check).decode()


def _indexed(ctx: RoutingContext, states: States) -> list[str]:
    complete = (server for server, index in states.items() if index.state is IndexState.INDEXED)
    return [server for server in complete if ctx.has_block(server)]


def _is_new(states: States, block_hash: str) -> bool:
    """True if the block with `block_hash` is the head of some nodes, but not of all. The others may import it just
    before they get the request, and not have indexed its logs yet."""
    return len({index.hash == block_hash.lower() for index in states.values()}) > 1


def _has_unchecked_nodes(ctx: RoutingContext) -> bool:
    return ctx.record.text.lane_size > MAX_NODES and not ctx.record.text.has_third_parties


# The following functions run after a node has responded to a call for logs, and check that no logs are missing.


async def find_gap(ctx: RoutingContext) -> Advice | None:
    """Check whether the response may lack logs. Return None if it is complete, or else the hints for a retry."""
    if not ctx.indexed:
        return None
    check = msgspec.json.decode(ctx.indexed, type=Check)
    index = await _index_at_response(ctx, check)
    gap = Advice() if index is None else await _gap_since(ctx, check, index)
    if gap is not None:
        ctx.recent.log_checks.pop(ctx.referral.pool, None)
    return gap


async def _index_at_response(ctx: RoutingContext, check: Check) -> NodeIndex | None:
    """Return whether the responding node had indexed the requested logs when it got the request. None means that this
    cannot be known, and makes the caller discard the response."""
    server = ctx.referral.server
    block = check.block
    index = check.states.get(server)
    if _is_hash(check.end) and block == LATEST and _may_have_lacked_block(ctx, check, index):
        block = check.end
        if index and index.state is IndexState.INDEXED:
            index = NodeIndex(IndexState.ABSENT)
    # Ask the node now whether it has indexed the logs, if it was not asked before the attempt (as after a retry) or did
    # not have the requested block then.
    if index is None or index.state is IndexState.ABSENT:
        if (states := await _states(ctx, block, [server])) is None:
            return None
        index = states.get(server, NodeIndex(IndexState.SLOW))
        # The logs are indexed now, but may not have been when the node responded. So discard the response if the relay
        # can retry.
        if index.state is IndexState.INDEXED and _has_executor(ctx):
            return None
    if index.state is IndexState.SLOW and not _has_late_nodes(ctx):
        # The node did not say in time whether it had indexed the logs, so ask again, which detects a node whose log
        # index lags behind its blocks. Even if the logs are indexed now, they may not have been when the node
        # responded, so the response is still discarded where a retry is possible.
        states = await _states(ctx, block, [server]) or {}
        if _indexed(ctx, states) and _is_strict(ctx):
            return None
    return index


async def _gap_since(ctx: RoutingContext, check: Check, index: NodeIndex) -> Advice | None:
    server = ctx.referral.server
    if check.end != NEW and not index.hash.startswith(parse_advice(ctx.referral.tried).head_hash):
        # This attempt was a retry in which the relay had replaced `latest` with a fixed block. The node no longer has
        # that block, for example after a reorg, so retry again.
        return Advice()
    if index.state is not IndexState.INDEXED:
        is_unchecked = server not in check.states and bool(_indexed(ctx, check.states))
        is_doubted = (
            is_unchecked
            or server in ctx.unindexed
            or (index.state is IndexState.SLOW and _has_late_nodes(ctx))
        )
        is_complete = index.state is IndexState.UNKNOWN or (
            index.state is not IndexState.LATE and not is_doubted
        )
        return None if is_complete else Advice()
    if check.end == FIXED or _is_hash(check.end) or index.hash == "-":
        return None
    if check.end == NEW:
        if gap := await _late_new_block(ctx, index.height):
            return gap
    # Before the attempt, the node's chain ended below the last block of the requested range. Check the node again, and
    # retry the call if that has changed, because the logs of a newly arrived block may not have been indexed.
    elif index.height < int(check.block, 16):
        now = (await _states(ctx, check.block, [server]) or {}).get(server)
        if now is None or now.hash != index.hash:
            return Advice()
    # Before the attempt, the node had indexed the logs of the block at this height. Fetch that block again: if its hash
    # has changed, a reorg has happened, and the call is retried. The guard also learns from this probe which fork the
    # node is on, which it cannot read from a very long response.
    body = (await probing.ask(ctx, server, index.height, NODE_TIMEOUT)).body
    is_same_block = not _has_late_nodes(ctx) if body is None else index.hash.lower().encode() in body.lower()
    return None if is_same_block else Advice()


def _may_have_lacked_block(ctx: RoutingContext, check: Check, index: NodeIndex | None) -> bool:
    """True if the responding node may have lacked the block whose logs the call requests by hash.

    Only the nodes' heads were checked before the attempt: `check` has the results, and `index` is this node's. The node
    is assumed to have had the block if no other node can have been higher, or if the returned logs are from a block at
    or below its head."""
    if index is None or index.state is not IndexState.INDEXED:
        return True
    if index.height >= _newest(check.states) and not _has_slow_node(check.states):
        return False
    newest = None if ctx.decision.is_batch else _newest_in_response(ctx)
    return not newest or newest > index.height


async def _late_new_block(ctx: RoutingContext, height: int) -> Advice | None:
    """Return hints for a retry if the node has imported a block above `height` during the attempt, so that the response
    may have only some of that block's logs. Return None to accept the response. A response with no logs of the new
    block is accepted as a result for the previous head, unless the client has already seen the new block."""
    server = ctx.referral.server
    seen = ctx.record.text.seen
    if (newest := _newest_in_response(ctx)) is not None and max(newest, seen) <= height:
        return None
    if (states := await _states(ctx, LATEST, [server])) is None:
        # The node could not be checked, because the relay's main process, which makes the checks, has not responded.
        # The response may lack logs, so retry to be safe.
        return Advice()
    _, head, head_hash = states.get(server, NodeIndex(IndexState.SLOW))
    # Accept the response if the node's head has not moved. Otherwise retry where possible, even if the new block's logs
    # are indexed now: they may not have been when the node responded.
    if head == height or not _is_strict(ctx):
        return None
    if head < seen or not _is_hash(head_hash):
        return Advice()
    return Advice(head=head, head_hash=head_hash[:HASH_CHARACTERS])


def _newest_in_response(ctx: RoutingContext) -> int | None:
    """The highest block number among the response's logs, or 0 if it has no logs. None if the body cannot be read,
    because it is compressed or the relay has only its beginning."""
    text = ctx.referral.text.strip()
    if not ctx.referral.is_whole or text[:1] + text[-1:] not in {b"{}", b"[]"}:
        return None
    return max((int(digits, 16) for digits in _BLOCK_NUMBER.findall(text)), default=0)


# The following helpers are used both to choose a node for a call for logs, and to verify that node's response.


async def _states(ctx: RoutingContext, block: str, servers: Sequence[str]) -> dict[str, NodeIndex] | None:
    """Return whether each of `servers` has indexed the logs of `block`; None if the check fails.

    If a trusted node has the block but not all of its logs, that is noted in `ctx.has_late_node` and reported to the guard.
    The relay then checks all of the pool's calls for logs more strictly. Third parties are ignored here, so that they
    cannot slow down every client."""
    spared = ctx.gateway.members(ctx.referral.pool).unchecked.intersection(servers)
    asked = [server for server in servers if server not in spared]
    states = await ctx.gateway.log_states(ctx.referral.pool, block, asked) if asked else {}
    if states is None:
        return None
    late = (
        ctx.record.nodes.get(server) for server, index in states.items() if index.state is IndexState.LATE
    )
    ctx.has_late_node |= any(node is not None and node.is_trusted for node in late)
    return states | dict.fromkeys(spared, NodeIndex(IndexState.UNKNOWN))


def _has_late_nodes(ctx: RoutingContext) -> bool:
    return ctx.record.text.has_late_nodes or ctx.has_late_node


def _is_strict(ctx: RoutingContext) -> bool:
    """True if a response is to be discarded on the mere suspicion that it lacks logs. That is always so in a pool where
    a node is known to index logs later than their block. In other pools, it is so only if the relay can retry the
    call."""
    if _has_late_nodes(ctx) or _is_first_of_executor(ctx):
        return True
    # After the first retry, only single calls are retried again for possibly missing logs. For those, the relay
    # replaces `latest` with a fixed block, so the retries come to an end. It cannot do so in a batch, whose every retry
    # could race with another new block.
    return _has_executor(ctx) and not ctx.decision.is_batch and faults.may_retry(ctx, RetryReason.OLDER)


def _has_slow_node(states: States) -> bool:
    return any(index.state is IndexState.SLOW for index in states.values())


def _has_executor(ctx: RoutingContext) -> bool:
    """True if the executor (the relay's retry loop) can retry the request at any node, so that discarding the response
    causes no error."""
    return ctx.referral.has_executor and not ctx.referral.pinned


def _is_first_of_executor(ctx: RoutingContext) -> bool:
    return _has_executor(ctx) and not ctx.attempts


def _is_hash(end: str) -> bool:
    return end.startswith("0x")


def _newest(states: States) -> int:
    return max((index.height for index in states.values()), default=0)
