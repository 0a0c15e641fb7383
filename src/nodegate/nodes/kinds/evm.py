"""Kind `evm`: Ethereum's JSON-RPC over HTTP (ethereum/execution-apis), as nodes and providers speak it.

One batch of calls per probe, single calls when the node does not answer it. Two things must be told, since no
client can do without them: the chain id and the newest block. All else is unknown where it is closed, missing
or unreadable.

Options: `peers` (default true) asks net_peerCount, switch it off for nodes whose answer means nothing;
`batch` (default true) tries a batch first, switch it off for nodes that are known to refuse;
`websocket_port` is the port of the node's WebSocket, if that is not the URL's; and those of `evm_past`.
Nodes of IOTA's wasp are asked for their health in place of their peers."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any
from urllib.parse import urlsplit

from nodegate.common.errors import Malformed
from nodegate.common.model import Answer, Criteria, Instant, Node, Question, Reading, Scalar, Seconds, Traffic
from nodegate.common.ports import Conventions
from nodegate.nodes.kinds import evm_past
from nodegate.nodes.kinds.adapter import Check, Conversation, KindAdapter, Told, is_on, must_be, truth
from nodegate.nodes.kinds.fields import MAX_TEXT, optional_quantity, parse, quantity
from nodegate.nodes.kinds.jsonrpc import Call, Reply, batch, read_batch, read_single, single

_VERSION = re.compile(r"v?(\d+\.\d.*)")

# What is asked first tells whether a node answers at all. The block comes last: it may be long, and what stands
# before it in a batch is then still read.
_FIRST = Call(method="eth_chainId")
_PEERS = Call(method="net_peerCount")
_BLOCK = Call(method="eth_getBlockByNumber", params=("latest", False))
_CALLS = (
    _FIRST,
    Call(method="eth_syncing"),
    Call(method="eth_blockNumber"),
    Call(method="web3_clientVersion"),
    _PEERS,
    _BLOCK,
)
_NEEDED = frozenset({_FIRST.method, _BLOCK.method})
_LASTING = (_FIRST.method, "web3_clientVersion", _PEERS.method)

KNOWN = "known"
"""The option with the answers that hold for a while, of a node whose calls are counted. No record may have it."""


WASP_API = "/v1/chain/evm"
"""Where IOTA's wasp has its JSON-RPC, after whatever path a proxy puts before it. It answers `eth_syncing` with false and
`net_peerCount` with 0 whatever its state, so both say nothing. Its `/health` is 500 while its chain lags behind what the network
has confirmed (packages/webapi/api.go)."""

WASP_RESTED = Seconds(300.0)
"""From this age of its newest block on a node of wasp is the second choice: chains may rest."""


class Evm(KindAdapter):
    kind = "evm"
    traffic = Traffic(affinity=True, api_path=WASP_API, socket_path=f"{WASP_API}/ws", method_key="method")
    # max_lag: proxyd's default; peers and block age have no default because chains differ too much (wasp and
    # anvil have no peers, some chains make blocks only when there is something to put in).
    criteria = Criteria(max_lag=8, max_latency=Seconds(2.0))

    conventions = Conventions(
        port=8545,
        headers={"Content-Type": "application/json"},
        policy=("nodegate.nodes.kinds", "evm.toml"),
        guarded=True,
        single_question={"batch": False},  # some nodes refuse batches
        label="EVM (Ethereum and compatible)",
        peers="EVM nodes tell clients only how many peers they have (`nodegate nodes show`). Change them in the node's "
        "own console (admin.peers, admin.addPeer), those of IOTA EVM with `wasp-cli peering`",
    )

    _options: Mapping[str, Check] = {
        "peers": truth,
        "batch": truth,
        "websocket_port": must_be(
            "a port such as 8546", lambda port: type(port) is int and 0 < port < 65_536
        ),
        **evm_past.OPTIONS,
    }

    def conversation(self, node: Node) -> Conversation[Told]:
        """The calls. A node that answers them is asked for its health then, if it is one of wasp, and at last for what it
        has of the past, if that is not known. A node that answered single calls and not the batch is asked one by one from
        now on, one whose provider counts calls for its newest block alone."""
        given, counted, found = node.options, node.provider is not None, dict[str, Scalar]()
        if KNOWN in given:
            (answer,) = yield (single(_BLOCK),)
            lasting, batched = json.loads(str(given[KNOWN])), False
            replies = {
                each.method: Reply(method=each.method, result=lasting.get(each.method)) for each in _CALLS
            }
            replies[_BLOCK.method] = read_single(_BLOCK, answer)
        else:
            replies, batched = yield from _asked(node)
            if _takes_batches(node) and not batched:
                found["batch"] = False
            if counted:
                found[KNOWN] = json.dumps({method: replies[method].result for method in _LASTING})
        chain = quantity(replies[_FIRST.method].value(), _FIRST.method)
        block = replies[_BLOCK.method].value()
        if not isinstance(block, dict):
            raise Malformed(f"{_BLOCK.method}: the latest block is not an object")
        # What the node can hand out is its height; a number without a block is only a claim.
        height = quantity(block.get("number"), f"{_BLOCK.method}: number")
        head_time = Instant(float(quantity(block.get("timestamp"), f"{_BLOCK.method}: timestamp")))
        syncing, tip = read_syncing(replies["eth_syncing"].result, height)
        app, version = _client(replies["web3_clientVersion"].result)
        is_wasp, complaint = app == "wasp" or _is_wasp(node), ""
        if _is_wasp(node):
            (answer,) = yield (_health(node),)
            complaint = _complaint(answer)
        if not evm_past.is_known(given):
            # Providers may allow no longer batch than that of the calls.
            found |= yield from evm_past.asked(given, height, batches=batched and not counted)
        past = {**found, **given}
        reading = Reading(
            height=height,
            claimed_tip=max(height, optional_quantity(replies["eth_blockNumber"].result) or 0, tip or 0),
            syncing=syncing,
            peers=None if is_wasp else optional_quantity(replies[_PEERS.method].result),
            chain=str(chain),
            app=app,
            version=version,
            head_time=head_time,
            expected=not complaint,
            note=complaint,
            rested=WASP_RESTED if is_wasp else None,
            pruned=evm_past.pruned(past, height),
            features=evm_past.features(past),
            first_block=evm_past.first(past, evm_past.FIRST_BLOCK, height),
            first_receipt=evm_past.first(past, evm_past.FIRST_RECEIPT, height),
            unsettled=evm_past.count(past, evm_past.UNSETTLED),
        )
        return Told(reading, {**given, **found} if found else {})


def _asked(node: Node) -> Conversation[tuple[dict[str, Reply], bool]]:
    """The reply to each call by its method, and whether they came in one batch. If that is not answered, or at once without the
    option `batch`, single calls are asked: one to see whether the node answers at all, then the others."""
    calls = _calls(node)
    replies = {call.method: Reply(method=call.method, error="no answer") for call in _CALLS}
    if _takes_batches(node):
        (answer,) = yield (batch(calls),)
        # However a node refuses a batch, whole or in part, what it cannot do without is missing then.
        batched = {reply.method: reply for reply in read_batch(calls, answer) or ()}
        if all(method in batched and batched[method].result is not None for method in _NEEDED):
            return replies | batched, True
    (answer,) = yield (single(_FIRST),)
    replies[_FIRST.method] = read_single(_FIRST, answer)
    replies[_FIRST.method].value()
    answers = yield tuple(replace(single(call), optional=call.method not in _NEEDED) for call in calls[1:])
    return replies | {
        call.method: read_single(call, each) for call, each in zip(calls[1:], answers, strict=True)
    }, False


def _is_wasp(node: Node) -> bool:
    return node.url.endswith(WASP_API)


def _health(node: Node) -> Question:
    """`/health` beside the API of a node of wasp, which need not answer it."""
    path = urlsplit(node.url).path.removesuffix(WASP_API) + "/health"
    return Question(method="GET", path=path, absolute=True, partial=True, optional=True)


def _complaint(answer: Answer) -> str:
    """What a node says against itself, "" for nothing. Proxies often close `/health`: no other status says anything."""
    if answer.status != 500:
        return ""
    words = answer.body[:200].decode(errors="replace").strip()
    return f"its /health says: {words or 'not healthy'}"


def _takes_batches(node: Node) -> bool:
    most = None if node.provider is None else node.provider.max_batch
    return is_on(node, "batch", default=True) and (most is None or most >= len(_CALLS))


def _calls(node: Node) -> tuple[Call, ...]:
    asks_peers = is_on(node, "peers", default=not _is_wasp(node))
    return _CALLS if asks_peers else tuple(call for call in _CALLS if call is not _PEERS)


def _client(name: Any) -> tuple[str | None, str | None]:
    """Software and version of `Geth/name/v1.14.0-stable/linux/go1.22`, as far as they are told."""
    if not isinstance(name, str) or not name or len(name) > MAX_TEXT or not name.isprintable():
        return None, None
    app, *parts = name.split("/")
    versions = (match.group(1) for part in parts if (match := _VERSION.fullmatch(part)) is not None)
    return app or None, next(versions, None)


_PIPELINE = frozenset({"stages", "warpChunksAmount"})
"""Members of an object whose highestBlock may be no more than the node's own height."""


def read_syncing(value: Any, height: int) -> tuple[bool | None, int | None]:
    """Whether a node at `height` is syncing by its word of eth_syncing (None: it does not say), and the
    highest block that it names.

    That should be false, or an object while the node syncs. In practice it is missing, closed, or always an
    object; geth sends one at the head while it indexes, Nethermind while it fetches old bodies; some proxies
    make a text of it. So it is a hint: a node that names a newer block than its own has yet to get there, and
    one that names none is not syncing towards anything. Two nodes name their own height although there is
    more to come: reth, whose object lists the stages of its pipeline (before 1.0 only warp chunks), and
    Nethermind that has just begun, whose highestBlock is 0."""
    if isinstance(value, str):
        value = _unwrapped(value)
    if isinstance(value, bool):
        return value, None
    if not isinstance(value, dict):
        return None, None
    highest = optional_quantity(value.get("highestBlock"))
    if highest is not None and highest > height:
        return True, highest
    return not highest or not _PIPELINE.isdisjoint(value), highest


def _unwrapped(text: str) -> Any:
    """The JSON in a text, None when there is none."""
    try:
        return parse(text.encode("utf-8", "replace"))
    except Malformed:
        return None
