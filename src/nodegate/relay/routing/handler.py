"""The HTTP handler for referrals, in which HAProxy asks the relay for a routing decision."""

from __future__ import annotations

from http import HTTPStatus

from nodegate.haproxy.contract import referrals
from nodegate.haproxy.contract.referrals import Referral
from nodegate.relay.http.server import Request
from nodegate.relay.requests.sending.own_reads import read_whole
from nodegate.relay.routing.context import RoutingContext
from nodegate.relay.routing.decide import decide, routing_parts
from nodegate.relay.routing.gateway import HaproxyGateway
from nodegate.relay.routing.recent import Recent

MAX_BYTES = 16 * 2**20
"""Memory limit for all routing decisions in flight. It is separate from the clients' memory budget, so that clients
cannot prevent a failover."""

OVERHEAD_BYTES = 16_384
"""Estimated fixed memory of one routing decision: its task, its connections and its snapshot of the nodes."""


class Referrals:
    def __init__(self, gateway: HaproxyGateway) -> None:
        self._gateway = gateway
        self._recent = Recent()
        self._used_bytes = 0
        routing_parts()  # loads their code now, because an upgrade may replace the files later

    def close(self) -> None:
        self._gateway.close()

    async def handle(self, request: Request) -> None:
        """Respond to HAProxy's request for a routing decision. If the relay returns an error status, for example
        because it is overloaded, HAProxy falls back to its own simpler rules."""
        size = OVERHEAD_BYTES + 2 * (request.content_length or 0)
        if self._used_bytes + size > MAX_BYTES:
            return await request.respond(HTTPStatus.TOO_MANY_REQUESTS, {})
        self._used_bytes += size
        try:
            referral = referrals.decode(await read_whole(request.content), Referral)
            instruction = await decide(RoutingContext(referral, self._gateway, self._recent))
        except OSError:
            return await request.respond(HTTPStatus.BAD_GATEWAY, {})
        finally:
            self._used_bytes -= size
        return await request.respond(HTTPStatus.OK, {}, referrals.encode(instruction))
