"""A simulated HORNET 2 node: the core REST API of Stardust. Pure.

All nodes of a lab share one milestone chain and all submitted blocks. Public routes are matched as on the real node:
against the end of the whole URI, query included, so `?/health` opens every route. A gateway must guard against that.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from nodegate.errors import Malformed
from nodegate.lab.chain import Chain, ChainNode
from nodegate.lab.faults import FaultName
from nodegate.lab.hornet.blocks import Block, decode, from_document
from nodegate.lab.http1 import Request
from nodegate.lab.outcomes import Forwarded, Rejected, Reply, Work
from nodegate.model import Instant, Seconds

MAX_MILESTONE_AGE: Final = Seconds(300.0)
"""A node whose newest milestone is older than this reports itself unhealthy."""
MAX_SYNCED_LAG: Final = 2
"""Milestones that a node may lag and still serve tips and accept blocks."""
RETAINED_BLOCKS: Final = 20_000
INDEXER: Final = "indexer/v1"
"""The API route of the indexer plug-in, which every simulated HORNET node has."""

NETWORK: Final = "nodegate-lab"
OTHER_NETWORK: Final = "another-network"
RAW: Final = "application/vnd.iota.serializer-v1"
POW_SCORE: Final = 10  # real networks require 1,500; low so that lab clients are fast

_PUBLIC: Final = (
    "/health", "/api/routes", "/api/core/v2/info", "/api/core/v2/tips", "/api/core/v2/blocks*",
    "/api/core/v2/transactions*", "/api/core/v2/milestones*", "/api/core/v2/outputs*", "/api/core/v2/treasury",
    "/api/core/v2/receipts*", "/api/indexer/v1/*", "/api/mqtt/v1",
)  # fmt: skip
_PUBLIC_URI: Final = re.compile("|".join(re.escape(route).replace("\\*", ".*") + "$" for route in _PUBLIC))
_PROTECTED_URI: Final = re.compile("/api/.*$")


@dataclass(frozen=True, slots=True)
class Stored:
    block: Block
    at: Instant
    node: str
    """The node to which the block was submitted. The others receive it by gossip."""


class Stardust(Chain):
    """The network that all HORNET nodes of a lab share."""

    def __init__(self, *, seed: str, now: Instant, step: float = 2.0) -> None:
        super().__init__(seed=f"{seed}/stardust", now=now, step=step)
        self.blocks: dict[str, Stored] = {}

    def store(self, block: Block, now: Instant, node: str) -> str:
        """Store a block (idempotent) and return its id."""
        block_id = block.id
        self.blocks.setdefault(block_id, Stored(block, now, node))
        if len(self.blocks) > RETAINED_BLOCKS:
            del self.blocks[next(iter(self.blocks))]
        return block_id


@dataclass(frozen=True, slots=True)
class Route:
    """An API route. `name` is its key in the node's request counter."""

    name: str
    method: str
    path: str
    handler: Callable[[StardustNode, Request, re.Match[str], Instant], Reply]


class StardustNode(ChainNode):
    """One node; the network is shared by all. `pow` enables remote proof of work. `programs` maps the routes of
    plug-ins other than the indexer, such as `mqtt/v1`, to their URLs."""

    kind = "hornet"

    def __init__(
        self,
        network: Stardust,
        *,
        name: str,
        delay: Seconds,
        pow: bool = False,
        programs: Mapping[str, str] | None = None,
    ) -> None:
        self.network = network
        self.pow = pow
        self.programs = programs or {}
        self.pruned = 0
        """The newest milestone that was pruned through the API."""
        super().__init__(network, name=name, delay=delay)

    @property
    def plugins(self) -> tuple[str, ...]:
        """The API routes of the node's plug-ins, such as `indexer/v1`, without the `/api/` prefix."""
        if self.has_fault(FaultName.UNPLUGGED):
            return ()
        return (INDEXER, *self.programs)

    def pruning_index(self, now: Instant) -> int:
        return max(self.chain.first - 1, self.pruned, self.oldest_kept(FaultName.PRUNED, now))

    def synced(self, now: Instant) -> bool:
        """True if the node serves tips and accepts blocks."""
        return self.latest(now) - self.height(now) <= MAX_SYNCED_LAG and not self.has_fault(
            FaultName.SNAPSHOT
        )

    def healthy(self, now: Instant) -> bool:
        age = now - self.time_of(self.latest(now), now)
        return self.synced(now) and not self.has_fault(FaultName.UNHEALTHY) and age < MAX_MILESTONE_AGE

    def dispatch(self, request: Request, now: Instant) -> tuple[str, Reply | Work | Forwarded]:
        path, _, _ = request.target.partition("?")
        found = [(route, match) for route in ROUTES if (match := re.fullmatch(route.path, path)) is not None]
        name = found[0][0].name if found else "unknown"
        uri = request.target.lower()
        if request.method == "OPTIONS":
            return "OPTIONS", Reply(status=204, headers={"Access-Control-Allow-Methods": "GET, POST, DELETE"})
        for plugin, url in self.programs.items():
            if plugin in self.plugins and f"{path}/".startswith(f"/api/{plugin}/"):
                return plugin, Forwarded(url)
        if _PUBLIC_URI.search(uri) is None and not self._is_own_token(request):
            return name, _refusal(request, is_protected=_PROTECTED_URI.search(uri) is not None)
        for route, match in found:
            if route.method == request.method:
                try:
                    return name, route.handler(self, request, match, now)
                except Rejected as rejected:
                    return name, rejected.reply
        if found:
            return name, error(405, "Method Not Allowed")
        return name, error(404, "Not Found")

    def _is_own_token(self, request: Request) -> bool:
        sent = request.headers.get("authorization", "")
        own = hmac.compare_digest(sent.encode(), f"Bearer {issued_by(self.name)}".encode())
        return own and request.target.startswith("/api/")


def error(status: int, message: str) -> Reply:
    return Reply(status=status, document={"error": {"code": str(status), "message": message}})


def _refusal(request: Request, *, is_protected: bool) -> Reply:
    if not is_protected:
        return error(403, "Forbidden")
    if request.headers.get("authorization", "").startswith("Bearer "):
        return error(401, "invalid or expired jwt")
    return error(400, "missing or malformed jwt, error: code=400, message=missing or malformed jwt")


def peer_id_of(name: str) -> str:
    return "12D3KooW" + hashlib.sha256(name.encode()).hexdigest()[:44]


def issued_by(name: str) -> str:
    """The named node's JWT. Like real ones, it never expires."""
    peer_id = peer_id_of(name)
    claims = {"iss": peer_id, "aud": peer_id, "sub": "HORNET"}
    parts = [_base64url(json.dumps(part).encode()) for part in ({"alg": "HS256", "typ": "JWT"}, claims)]
    signature = hmac.digest(f"secret of {name}".encode(), ".".join(parts).encode(), "sha256")
    return ".".join([*parts, _base64url(signature)])


def _base64url(raw: bytes) -> str:
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode()


def _health(node: StardustNode, request: Request, match: re.Match[str], now: Instant) -> Reply:
    return Reply(status=200 if node.healthy(now) else 503)


def _routes(node: StardustNode, request: Request, match: re.Match[str], now: Instant) -> Reply:
    return Reply(document={"routes": ["core/v2", *node.plugins]})


def _info(node: StardustNode, request: Request, match: re.Match[str], now: Instant) -> Reply:
    network = OTHER_NETWORK if node.has_fault(FaultName.WRONG_CHAIN) else NETWORK
    return Reply(
        document={
            "name": "HORNET",
            "version": "2.0.1",
            "status": {
                "isHealthy": node.healthy(now),
                "latestMilestone": _milestone_info(node, node.latest(now), now),
                "confirmedMilestone": _milestone_info(node, node.height(now), now),
                "pruningIndex": node.pruning_index(now),
            },
            "supportedProtocolVersions": [2],
            "protocol": {
                "version": 2,
                "networkName": network,
                "bech32Hrp": "tst",
                "minPowScore": POW_SCORE,
                "belowMaxDepth": 15,
                "rentStructure": {"vByteCost": 500, "vByteFactorData": 1, "vByteFactorKey": 10},
                "tokenSupply": "2779530283277761",
            },
            "pendingProtocolParameters": [],
            "baseToken": {
                "name": "TestCoin",
                "tickerSymbol": "TEST",
                "unit": "TEST",
                "subunit": "testies",
                "decimals": 6,
                "useMetricPrefix": False,
            },
            "metrics": {"blocksPerSecond": 1.0, "referencedBlocksPerSecond": 1.0, "referencedRate": 100.0},
            "features": ["pow"] if node.pow else [],
        }
    )


def _milestone_info(node: StardustNode, index: int, now: Instant) -> dict[str, Any]:
    """Describe milestone `index` for the info endpoint. A node just restored from a snapshot reports only the index."""
    if node.has_fault(FaultName.SNAPSHOT):
        return {"index": index}
    return {
        "index": index,
        "timestamp": node.time_of(index, now),
        "milestoneId": node.hash_of(index, now),
    }


def _tips(node: StardustNode, request: Request, match: re.Match[str], now: Instant) -> Reply:
    _require_synced(node, now)
    return Reply(document={"tips": ["0x" + tip.hex() for tip in _tips_of(node, now)]})


def _tips_of(node: StardustNode, now: Instant) -> tuple[bytes, ...]:
    """The tips: the ids of the newest blocks that the node has or, if it has none, of the newest milestones."""
    newest = [block_id for block_id in reversed(node.network.blocks) if _seen(node, block_id, now)][:4]
    indexes = range(node.height(now), node.height(now) - 4, -1)
    return tuple(sorted(bytes.fromhex(each[2:]) for each in newest or map(node.chain.hash_of, indexes)))


def _require_synced(node: StardustNode, now: Instant) -> None:
    if not node.synced(now):
        raise Rejected(error(503, "node is not synced"))


def _submit(node: StardustNode, request: Request, match: re.Match[str], now: Instant) -> Reply:
    _require_synced(node, now)
    try:
        block = _parse_block(request)
    except Malformed as malformed:
        return error(400, f"invalid block, error: {malformed}")
    if not block.parents:
        if block.nonce or not node.pow:
            return error(400, "failed to attach block: no parents were given")
        block = replace(block, parents=_tips_of(node, now))
    if not block.nonce:
        if not node.pow:
            return error(503, "failed to attach block: proof of work is not available on this node")
        # Fake the proof of work with a made-up nonce.
        block = replace(block, nonce=1 + len(node.network.blocks))
    block_id = node.network.store(block, now, node.name)
    return Reply(status=201, document={"blockId": block_id}, headers={"Location": block_id})


def _parse_block(request: Request) -> Block:
    """Parse the block in a request. Raises Malformed, or Rejected for an unsupported content type."""
    kind = request.headers.get("content-type", "").partition(";")[0].strip().lower()
    if kind == RAW:
        return decode(request.body)
    if kind != "application/json":
        raise Rejected(error(415, "Unsupported Media Type"))
    try:
        return from_document(json.loads(request.body))
    except (ValueError, RecursionError) as cause:
        raise Malformed("not JSON") from cause


def _seen(node: StardustNode, block_id: str, now: Instant) -> Stored | None:
    stored = node.network.blocks.get(block_id)
    if stored is None or _milestone_of(node, stored) <= node.pruning_index(now):
        return None
    if stored.node != node.name and stored.at > node.received_until(now):
        return None
    return stored


def _milestone_of(node: StardustNode, stored: Stored) -> int:
    """The index of the milestone that references a block, which is the first one issued after the block was stored."""
    return node.chain.height(stored.at) + 1


def _block(node: StardustNode, request: Request, match: re.Match[str], now: Instant) -> Reply:
    stored = _require_block(node, match, now)
    if RAW in request.headers.get("accept", ""):
        return Reply(document=stored.block.encode(), headers={"Content-Type": RAW})
    return Reply(document=stored.block.document())


def _metadata(node: StardustNode, request: Request, match: re.Match[str], now: Instant) -> Reply:
    stored = _require_block(node, match, now)
    document: dict[str, Any] = {
        "blockId": stored.block.id,
        "parents": stored.block.document()["parents"],
        "isSolid": True,
    }
    index = _milestone_of(node, stored)
    if index <= node.height(now):
        document |= {"referencedByMilestoneIndex": index, "ledgerInclusionState": "noTransaction"}
    else:
        document |= {"shouldPromote": False, "shouldReattach": False}
    return Reply(document=document)


def _require_block(node: StardustNode, match: re.Match[str], now: Instant) -> Stored:
    stored = _seen(node, match["id"].lower(), now)
    if stored is None:
        raise Rejected(error(404, f"block not found: {match['id']}"))
    return stored


def _milestone(node: StardustNode, request: Request, match: re.Match[str], now: Instant) -> Reply:
    index = int(match["index"])
    if not node.pruning_index(now) < index <= node.height(now):
        return error(404, f"milestone index not found: {index}")
    # The Merkle root of an empty tree.
    empty_root = "0x" + "0e5751c026e543b2e8ab2eb06099daa1d1e5df47778f7787faab45cdf12fe3a8"
    return Reply(
        document={
            "type": 7,
            "index": index,
            "timestamp": node.time_of(index, now),
            "protocolVersion": 2,
            "previousMilestoneId": node.hash_of(index - 1, now),
            "parents": [node.hash_of(index - 1, now)],
            "inclusionMerkleRoot": empty_root,
            "appliedMerkleRoot": empty_root,
            "signatures": [{"type": 0, "publicKey": "0x" + "00" * 32, "signature": "0x" + "00" * 64}],
        }
    )


def _outputs(node: StardustNode, request: Request, match: re.Match[str], now: Instant) -> Reply:
    """The indexer's result, always empty because there is no ledger."""
    if INDEXER not in node.plugins:
        return error(404, "Not Found")
    return Reply(document={"ledgerIndex": node.height(now), "pageSize": 1000, "items": []})


def _peers(node: StardustNode, request: Request, match: re.Match[str], now: Instant) -> Reply:
    return Reply(document=[])


def _prune(node: StardustNode, request: Request, match: re.Match[str], now: Instant) -> Reply:
    try:
        index = json.loads(request.body)["index"]
    except (ValueError, KeyError, TypeError, RecursionError):
        return error(400, "invalid request")
    if type(index) is not int or not 0 <= index < node.height(now):
        return error(400, "pruning database failed")
    node.pruned = max(node.pruned, index)
    return Reply(document={"index": node.pruned})


_CORE: Final = "/api/core/v2"
ROUTES: Final = (
    Route("health", "GET", "/health", _health),
    Route("routes", "GET", "/api/routes", _routes),
    Route("info", "GET", f"{_CORE}/info", _info),
    Route("tips", "GET", f"{_CORE}/tips", _tips),
    Route("submit", "POST", f"{_CORE}/blocks", _submit),
    Route("block", "GET", f"{_CORE}/blocks/(?P<id>[^/]+)", _block),
    Route("metadata", "GET", f"{_CORE}/blocks/(?P<id>[^/]+)/metadata", _metadata),
    Route("milestone", "GET", f"{_CORE}/milestones/by-index/(?P<index>[0-9]{{1,10}})", _milestone),
    Route("outputs", "GET", f"/api/{INDEXER}/outputs(/(basic|alias|foundry|nft))?", _outputs),
    Route("peers", "GET", f"{_CORE}/peers", _peers),
    Route("prune", "POST", f"{_CORE}/control/database/prune", _prune),
)
