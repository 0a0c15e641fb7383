"""A simulated HORNET peers API: real HTTP, optional JWT authentication, and increasing counters.

HORNET 1 serves `/api/v1`, with messages and a `data` envelope; HORNET 2 serves `/api/core/v2`, with blocks and none.
"""

from __future__ import annotations

import hmac
import time
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any, Final, Literal
from zlib import crc32

from aiohttp import web

from nodegate.lab.loopback import LoopbackServer

Generation = Literal[1, 2]
PATHS: Final = {1: "/api/v1/peers", 2: "/api/core/v2/peers"}
_UNIT: Final = {1: "Message", 2: "Block"}


@dataclass(slots=True)
class Peer:
    """A peer of the simulated node. It connected at `since` and stops sending at `silent_at`, in monotonic seconds."""

    address: str
    alias: str
    since: float
    silent_at: float | None = None
    relation: str = "known"
    stored: str = ""
    """The peer's address in peering.json, if it differs from the one that the API lists."""

    @property
    def id(self) -> str:
        return self.address.rpartition("/")[2]


def address_of(index: int) -> str:
    return f"/ip4/192.0.2.{index}/tcp/15600/p2p/12D3KooWLab{index:041d}"


class HornetNode(LoopbackServer):
    """The peers API of one node on the loopback. `jwt` is the required token; None disables authentication."""

    def __init__(self, peers: int = 3, *, generation: Generation = 1, jwt: str | None = None) -> None:
        super().__init__()
        self._generation = generation
        self._jwt = jwt
        self._peers = {
            peer.id: peer
            for index in range(1, peers + 1)
            for peer in [Peer(address_of(index), f"peer-{index}", time.monotonic())]
        }

    @property
    def peers(self) -> tuple[Peer, ...]:
        """The peers in the order they were added."""
        return tuple(self._peers.values())

    def silence(self, peer_ids: Iterable[str]) -> None:
        """Make these peers stop sending while they stay connected."""
        for peer_id in peer_ids:
            self._peers[peer_id].silent_at = time.monotonic()

    def accept(self, address: str) -> None:
        """Simulate an inbound connection from a peer that is not in the node's configuration."""
        peer = Peer(address, "", time.monotonic(), relation="unknown")
        self._peers.setdefault(peer.id, peer)

    def _runner(self) -> web.AppRunner:
        app = web.Application(middlewares=[self._authenticate])
        path = PATHS[self._generation]
        app.router.add_get(path, self._list)
        app.router.add_post(path, self._add)
        app.router.add_delete(f"{path}/{{id}}", self._remove)
        return web.AppRunner(app, access_log=None)

    @web.middleware
    async def _authenticate(self, request: web.Request, handler: Any) -> web.StreamResponse:
        sent = request.headers.get("Authorization", "")
        if self._jwt is not None and not sent.startswith("Bearer "):
            return _failure(
                400, "missing or malformed jwt, error: code=400, message=missing or malformed jwt"
            )
        if self._jwt is not None and not hmac.compare_digest(sent.encode(), f"Bearer {self._jwt}".encode()):
            return _failure(401, "unauthorized")
        response: web.StreamResponse = await handler(request)
        return response

    async def _list(self, request: web.Request) -> web.Response:
        del request
        return self._respond([self._document(peer) for peer in self.peers])

    async def _add(self, request: web.Request) -> web.Response:
        try:
            body = await request.json()
            address = body["multiAddress"]
            valid = isinstance(address, str) and "/p2p/" in address
            if valid and address.startswith(("/ip4/", "/ip6/")):
                ip_address(address.split("/")[2])
        except (ValueError, KeyError, TypeError):
            valid = False
        if not valid:
            return _failure(400, "invalid multiAddress")
        peer = Peer(address, str(body.get("alias", "")), time.monotonic())
        listed = self._peers.setdefault(peer.id, peer)
        # Turn an inbound peer into a configured one. Like HORNET 2.0.1, keep listing its connection's address.
        if listed.relation != "known":
            listed.relation, listed.alias, listed.stored = "known", peer.alias, address
        return self._respond(self._document(listed))

    async def _remove(self, request: web.Request) -> web.Response:
        if self._peers.pop(request.match_info["id"], None) is None:
            return _failure(404, "peer not found")
        return web.Response(status=204)

    def _respond(self, document: object) -> web.Response:
        if self._generation == 1:
            return web.json_response({"data": document})
        return web.json_response(document)

    def _document(self, peer: Peer) -> dict[str, Any]:
        unit = _UNIT[self._generation]
        now = time.monotonic()
        share = 20 + crc32(peer.id.encode()) % 50
        new = int(((peer.silent_at or now) - peer.since) * share)
        sent = int((now - peer.since) * 100)
        metrics = {
            f"new{unit}s": new,
            f"known{unit}s": new * 2,
            f"received{unit}s": new * 3,
            f"received{unit}Requests": new // 10,
            "receivedMilestoneRequests": 1,
            "receivedHeartbeats": int(now - peer.since),
            f"sent{unit}s": sent,
            f"sent{unit}Requests": sent // 10,
            "sentMilestoneRequests": 1,
            "sentHeartbeats": int(now - peer.since),
            "droppedPackets": 0,
        }
        heights = dict.fromkeys(("solidMilestoneIndex", "prunedMilestoneIndex", "latestMilestoneIndex"), 0)
        heartbeat = heights | {"connectedPeers": 1, "syncedPeers": 0}
        return {
            "id": peer.id,
            "multiAddresses": [peer.address.rpartition("/p2p/")[0]],
            **({"alias": peer.alias} if peer.alias else {}),
            "relation": peer.relation,
            "connected": True,
            "gossip": {"heartbeat": heartbeat, "metrics": metrics},
        }


def _failure(status: int, message: str) -> web.Response:
    return web.json_response({"error": {"code": str(status), "message": message}}, status=status)
