"""Kind `evm`: Ethereum's JSON-RPC over HTTP (ethereum/execution-apis), as nodes and providers implement it.

Each probe is one batch, with single calls as a fallback. The chain id and the latest block are required, because every
client needs them. Anything else is unknown if it is blocked, missing or malformed.

Options: `peers` (default true) calls net_peerCount, disable it where the result is meaningless; `batch` (default true)
tries a batch first, disable it for nodes that refuse batches. `history.py` and `websocket.py` define further options.
IOTA's wasp is probed for its health instead of its peers.
"""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Mapping
from dataclasses import replace
from importlib import resources
from itertools import takewhile
from typing import Any
from urllib.parse import urlsplit

from nodegate.chains.evm import checks, transaction_index
from nodegate.chains.evm import history as evm_history
from nodegate.chains.evm.headers import HAS_HEADERS, block_call, header_call, probe_headers
from nodegate.errors import Malformed
from nodegate.kinds import websocket
from nodegate.kinds.adapter import (
    Conversation,
    KindAdapter,
    OptionValidator,
    ProbeResult,
    boolean,
    is_on,
)
from nodegate.kinds.fields import MAX_STRING_LENGTH, optional_hash, optional_quantity, parse, quantity
from nodegate.kinds.jsonrpc import Call, Reply, batch, parse_batch, parse_single, single
from nodegate.kinds.sampling import POSTPONED
from nodegate.model import Answer, Criteria, Instant, Node, Question, Reading, Scalar, Seconds, Traffic
from nodegate.ports import Conventions

_VERSION = re.compile(r"v?(\d+\.\d.*)")
_PLATFORM = re.compile(r"linux|darwin|osx|macos|windows|bsd", re.IGNORECASE)

# The calls of a regular probe. `eth_chainId` comes first, and shows whether the node responds at all. The block comes
# last because it may be large: if the response is truncated, the other results can still be parsed.
_CHAIN_ID = Call(method="eth_chainId")
_PEERS = Call(method="net_peerCount")
_BLOCK = block_call("latest")
_TRANSACTION_COUNT = Call(method="eth_getBlockTransactionCountByNumber", params=("latest",))
_CALLS = (
    _CHAIN_ID,
    Call(method="eth_syncing"),
    Call(method="eth_blockNumber"),
    Call(method="web3_clientVersion"),
    _PEERS,
    _BLOCK,
)
_NO_REPLIES = {call.method: Reply(method=call.method, error="no response") for call in _CALLS}
_HASH_FIELDS = ("hash", "parentHash")
_REQUIRED_METHODS = frozenset({_CHAIN_ID.method, _BLOCK.method})
_CACHED_METHODS = (_CHAIN_ID.method, "web3_clientVersion", _PEERS.method)

CACHED_RESULTS = "known"
"""The name of the option in which probes cache a paid provider's chain id, version and peer count, to save calls.
Operators cannot set it."""

_BRIEF = "brief"
"""The name of the internal option that makes a probe request only the chain id and the latest block. Operators cannot
set it on a node."""

WASP_API = "/v1/chain/evm"
"""The JSON-RPC path of IOTA's wasp, after any proxy prefix. wasp always returns false for `eth_syncing` and 0 for
`net_peerCount`, so both are meaningless. Its `/health` is 500 while its chain lags behind what the network has
confirmed (packages/webapi/api.go)."""

WASP_MAX_IDLE_AGE = Seconds(300.0)
"""Age of the latest block at which a wasp node is deprioritised, not marked down: the chain may be idle."""

_CHAINS = tomllib.loads((resources.files(__package__) / "chains.toml").read_text(encoding="utf-8"))


class Evm(KindAdapter):
    kind = "evm"
    traffic = Traffic(
        affinity=True,
        api_path=WASP_API,
        socket_path=f"{WASP_API}/ws",
        native_paths=tuple(_CHAINS["paths"].items()),
        method_key="method",
    )
    # There is no default minimum of peers or maximum block age, because chains differ too much. IOTA's wasp and
    # Foundry's anvil have no peers, and some chains produce blocks only when there are transactions.
    criteria = Criteria(
        unit="block",
        max_lag=8,
        lag_seconds=Seconds(10.0),
        max_latency=Seconds(2.0),
        chain_names=_CHAINS["names"],
    )

    conventions = Conventions(
        port=8545,
        headers={"Content-Type": "application/json"},
        policy=(__name__, "evm.toml"),
        guarded=True,
        single_question={"batch": False},  # some nodes refuse batches
        brief_probe={_BRIEF: True, POSTPONED: True},
        label="EVM (Ethereum and compatible)",
        peers="EVM nodes report only how many peers they have (`nodegate nodes show`). Change them in the node's "
        "own console (admin.peers, admin.addPeer), those of IOTA EVM with `wasp-cli peering`",
    )

    _options: Mapping[str, OptionValidator] = {
        "peers": boolean,
        "batch": boolean,
        **websocket.OPTIONS,
        **evm_history.OPTIONS,
        **transaction_index.SEARCH.options,
    }

    blocks = staticmethod(checks.blocks)
    data_checks = "nodegate.chains.evm.data_checks:EvmChecks"

    def conversation(self, node: Node) -> Conversation[ProbeResult]:
        """Probe an EVM node: request its chain id, latest block and sync status, then `/health` if it is IOTA's wasp.
        Finally, find out how much history it has, unless that is known.

        If the node rejects the batch, later probes send single calls. On a paid provider, they request only the latest
        block.
        """
        if node.transactions_only:
            return ProbeResult((yield from _probe_transaction_endpoint()))
        options = node.options
        metered = node.paid_plan is not None
        replies, batched, learned = yield from _regular_calls(node)
        chain = quantity(replies[_CHAIN_ID.method].value(), _CHAIN_ID.method)
        block = replies[_BLOCK.method].value()
        if not isinstance(block, dict):
            raise Malformed(f"{_BLOCK.method}: the latest block is not an object")
        # Take the height from the returned block, which the node can evidently serve. `eth_blockNumber` is only a
        # claim.
        height = quantity(block.get("number"), f"{_BLOCK.method}: number")
        head_time = Instant(float(quantity(block.get("timestamp"), f"{_BLOCK.method}: timestamp")))
        syncing, tip = parse_syncing(replies["eth_syncing"].result, height)
        app, version = _parse_client_version(replies["web3_clientVersion"].result)
        is_wasp = app == "wasp" or _is_wasp(node)
        problem = ""
        if _is_wasp(node):
            (response,) = yield (_health_request(node),)
            problem = _health_problem(response)
        if not evm_history.is_known(options):
            # A paid provider gets single calls, because it may not allow a batch larger than the regular probe's.
            learned |= yield from evm_history.probe_history(options, height, batches=batched and not metered)
        learned |= yield from websocket.probe_websocket(node, _websocket_check(chain))
        # A minimal (brief) probe skips the test of whether the node serves headers.
        if batched and _BRIEF not in options:
            learned |= yield from probe_headers(node, block)
        informed = replace(node, options={**learned, **options}) if learned else node
        learned |= yield from transaction_index.probe_index(informed, height, block)
        history = {**learned, **options}
        reading = Reading(
            height=height,
            claimed_tip=max(height, optional_quantity(replies["eth_blockNumber"].result) or 0, tip or 0),
            syncing=syncing,
            peers=None if is_wasp else optional_quantity(replies[_PEERS.method].result),
            chain=str(chain),
            app=app,
            version=version,
            head_time=head_time,
            hashes=tuple(takewhile(bool, (optional_hash(block.get(name)) or "" for name in _HASH_FIELDS))),
            expected=not problem,
            note=problem,
            rested=WASP_MAX_IDLE_AGE if is_wasp else None,
            pruned=evm_history.pruned(history, height),
            features=evm_history.features(history),
            first_block=evm_history.first(history, evm_history.FIRST_BLOCK, height),
            first_receipt=evm_history.first(history, evm_history.FIRST_RECEIPT, height),
            first_indexed=evm_history.first(history, evm_history.FIRST_INDEXED, height),
            soft_limits=evm_history.soft_limits(history),
            transactions=transaction_index.SEARCH.reach({**options, **learned}, height),
            history_failed=evm_history.has_failed({**options, **learned}),
            unsettled=evm_history.count(history, evm_history.UNSETTLED),
        )
        reading = websocket.with_endpoint(reading, history)
        if not learned:
            return ProbeResult(reading)
        return ProbeResult(reading, {**options, **learned})


def _probe_transaction_endpoint() -> Conversation[Reading]:
    """Probe an endpoint that only accepts transactions, such as a sequencer or private relay. It is alive if it returns
    its chain id, or responds that it does not support that method."""
    (response,) = yield (single(_CHAIN_ID),)
    reply = parse_single(_CHAIN_ID, response)
    if evm_history.is_unsupported(reply):
        return Reading(transactions_only=True)
    return Reading(chain=str(quantity(reply.value(), _CHAIN_ID.method)), transactions_only=True)


def _regular_calls(node: Node) -> Conversation[tuple[dict[str, Reply], bool, dict[str, Scalar]]]:
    """Request what every probe needs, such as the chain id and the latest block. Return the replies by method, whether
    they came in one batch, and node options that let later probes send fewer calls."""
    metered = node.paid_plan is not None
    learned = dict[str, Scalar]()
    if metered and CACHED_RESULTS in node.options:
        (response,) = yield (single(_BLOCK),)
        cached = json.loads(str(node.options[CACHED_RESULTS]))
        replies = {each.method: Reply(method=each.method, result=cached.get(each.method)) for each in _CALLS}
        replies[_BLOCK.method] = parse_single(_BLOCK, response)
        return replies, False, learned
    if node.options.get(HAS_HEADERS):
        if replies := (yield from _send_with_header(node)):
            return replies, True, learned
        learned[HAS_HEADERS] = False
    replies, batched = yield from _send_calls(node)
    if _supports_batches(node) and not batched:
        learned["batch"] = False
    if metered:
        learned[CACHED_RESULTS] = json.dumps({method: replies[method].result for method in _CACHED_METHODS})
    return replies, batched, learned


def _send_with_header(node: Node) -> Conversation[dict[str, Reply]]:
    """Send a probe's batch, requesting the latest header instead of the whole block to save traffic. Return the replies
    by method, or {} if a required result is missing.

    The block's transaction count is requested too, to show that the node has the block's body.
    """
    header = header_call(node, "latest")
    calls = (*(call for call in _calls(node) if call is not _BLOCK), _TRANSACTION_COUNT, header)
    (response,) = yield (batch(calls),)
    replies = {reply.method: reply for reply in parse_batch(calls, response) or ()}
    required = (_CHAIN_ID, _TRANSACTION_COUNT, header)
    if not replies or any(replies[call.method].result is None for call in required):
        return {}
    return _NO_REPLIES | replies | {_BLOCK.method: replies[header.method]}


def _send_calls(node: Node) -> Conversation[tuple[dict[str, Reply], bool]]:
    """Send a probe's regular calls. Return the replies by method, and whether they came in one batch.

    If the batch fails, or the option `batch` is off, the calls are sent singly. `eth_chainId` then goes first, to see
    whether the node responds at all.
    """
    calls = _calls(node)
    replies = dict(_NO_REPLIES)
    if _supports_batches(node):
        (response,) = yield (batch(calls),)
        # Check for the required results, not for an error: a node may reject the whole batch or only some of its calls.
        batched = {reply.method: reply for reply in parse_batch(calls, response) or ()}
        if all(method in batched and batched[method].result is not None for method in _REQUIRED_METHODS):
            return replies | batched, True
    (response,) = yield (single(_CHAIN_ID),)
    replies[_CHAIN_ID.method] = parse_single(_CHAIN_ID, response)
    replies[_CHAIN_ID.method].value()
    responses = yield tuple(
        replace(single(call), optional=call.method not in _REQUIRED_METHODS) for call in calls[1:]
    )
    return replies | {
        call.method: parse_single(call, each) for call, each in zip(calls[1:], responses, strict=True)
    }, False


def _is_wasp(node: Node) -> bool:
    return urlsplit(node.url).path.endswith(WASP_API)


def _health_request(node: Node) -> Question:
    """The optional request for wasp's `/health`, next to its API path."""
    path = urlsplit(node.url).path.removesuffix(WASP_API) + "/health"
    return Question(method="GET", path=path, absolute=True, partial=True, optional=True)


def _health_problem(response: Answer) -> str:
    """The problem that `/health` reports, or "". Proxies often block that path, so only status 500 is meaningful."""
    if response.status != 500:
        return ""
    message = response.body[:200].decode(errors="replace").strip()
    return f"/health reports: {message or 'not healthy'}"


def _supports_batches(node: Node) -> bool:
    max_batch = None if node.provider is None else node.provider.max_batch
    return is_on(node, "batch", default=True) and (max_batch is None or max_batch >= len(_CALLS))


def _calls(node: Node) -> tuple[Call, ...]:
    if is_on(node, _BRIEF, default=False):
        return (_CHAIN_ID, _BLOCK)
    with_peers = is_on(node, "peers", default=not _is_wasp(node))
    if with_peers:
        return _CALLS
    return tuple(call for call in _CALLS if call is not _PEERS)


def _parse_client_version(name: Any) -> tuple[str | None, str | None]:
    """Parse software and version, if present, from a string like `Geth/name/v1.14.0-stable/linux/go1.22`.

    The operator's name for the node comes before the version. It can be any text, also one that looks like a version or
    has slashes. The versions of runtimes and libraries come after the platform."""
    if not isinstance(name, str) or not name or len(name) > MAX_STRING_LENGTH or not name.isprintable():
        return None, None
    app, *parts = name.split("/")
    versions = [(index, match) for index, part in enumerate(parts) if (match := _VERSION.fullmatch(part))]
    platforms = {index for index, part in enumerate(parts) if _PLATFORM.search(part)}
    before_platform = [match for index, match in versions if index + 1 in platforms]
    prefixed = [match for _, match in versions if match[0].startswith("v")]
    candidates = before_platform or prefixed or [match for _, match in versions[:1]]
    return app or None, candidates[-1][1] if candidates else None


_PIPELINE = frozenset({"stages", "warpChunksAmount"})
"""Fields of an `eth_syncing` object that show a sync in stages, as reth does it. While such a node syncs, its
`highestBlock` may be just its own height."""


def parse_syncing(value: Any, height: int) -> tuple[bool | None, int | None]:
    """Parse the eth_syncing result of a node at `height`: (is syncing or None if unknown, highest block).

    It should be false, or an object while the node syncs. In practice it is missing, blocked, or always an object;
    geth sends one at the head while it indexes, Nethermind while it fetches old bodies; some proxies turn it into a
    string. So it is only a hint: a node is syncing if it names a block above its own height. Two clients name no
    higher block although they are syncing: reth, whose object lists its pipeline stages (before 1.0 only warp
    chunks), and a freshly started Nethermind, whose highestBlock is 0."""
    if isinstance(value, str):
        value = _parse_embedded_json(value)
    if isinstance(value, bool):
        return value, None
    if not isinstance(value, dict):
        return None, None
    highest = optional_quantity(value.get("highestBlock"))
    if highest is not None and highest > height:
        return True, highest
    return not highest or not _PIPELINE.isdisjoint(value), highest


def _parse_embedded_json(text: str) -> Any:
    """Parse JSON embedded in a string; None if it is invalid."""
    try:
        return parse(text.encode("utf-8", "replace"))
    except Malformed:
        return None


def _websocket_check(chain: int) -> websocket.WebSocketCheck:
    """Build the test that accepts a WebSocket endpoint if it reports the chain id `chain`. The ports to try are the
    defaults of geth, Reth and Besu."""
    return websocket.WebSocketCheck(
        call=_CHAIN_ID,
        accepts=lambda reply: optional_quantity(reply.result) == chain,
        http_port=8545,
        websocket_port=8546,
    )
