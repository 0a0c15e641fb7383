"""Requests to specific nodes of a lane, on behalf of a client's request."""

from __future__ import annotations

import copy
import zlib
from collections.abc import Awaitable, Mapping
from http import HTTPStatus

from nodegate.haproxy.contract import errors
from nodegate.haproxy.contract.decision import Decision, Refusal
from nodegate.haproxy.contract.headers import CLIENT_NETWORK, PICK
from nodegate.model.refusals import SERVER_ERROR
from nodegate.relay.memory.budget import Reservation
from nodegate.relay.requests.messages.bodies import REQUEST_BYTES, HttpResponse
from nodegate.relay.requests.messages.parsed import admitted
from nodegate.relay.requests.sending.chosen_nodes import Lanes, OneCharge
from nodegate.relay.requests.sending.sender import Sender

NO_NODE = "no node for validators can take the request now, try again soon"


class RelayRefusal(Exception):
    """The relay refuses a request. HAProxy then logs it, charges it and responds, as for the guard's refusals."""

    def __init__(self, rule: str, status: int, reason: str) -> None:
        super().__init__(reason)
        self.refusal = Refusal(rule=rule, status=int(status), code=SERVER_ERROR, reason=reason)


def error_response(status: int, message: str) -> HttpResponse:
    """An error in the format of the beacon API."""
    body = errors.body(errors.Style.CODED, int(status), message)
    return HttpResponse(status=status, headers={"content-type": "application/json"}, body=body.encode())


class Lane:
    """Sends requests to chosen nodes of one lane, on behalf of a client's request, which is charged only once."""

    def __init__(self, lanes: Lanes, sender: Sender, decision: Decision) -> None:
        self._lanes = lanes
        self._sender = sender
        # Automatic retries are turned off, because the caller itself chooses which node to try after a failure.
        self._charge = OneCharge(admitted(decision, sender.request).without_retries(), sender.bill)

    @property
    def reservation(self) -> Reservation:
        return self._sender.reservation

    async def detached(self, body_size: int, copies: int) -> Lane:
        """Return a copy of this object with a memory reservation of its own, for requests that go on if the client
        leaves.

        The caller has to release that reservation. Raises OverBudget."""
        lane = copy.copy(self)
        lane._sender = copy.copy(self._sender)
        lane._sender.reservation = self.reservation.budget.reserve(self.reservation.client)
        await lane.reservation.grow(body_size + copies * REQUEST_BYTES)
        return lane

    async def picks(self, *, backups: bool = True) -> list[str]:
        """List the lane's nodes, each as the header value that makes HAProxy send a request to it. The order is seeded
        by the client's address, so that a client keeps using the same node.

        Raises RelayRefusal if the lane has no node."""
        seed = zlib.crc32(self._sender.request.headers[CLIENT_NETWORK].encode())
        picks = await self._lanes.picks(self._sender.pool, self._charge.free, seed, backups=backups)
        if not picks:
            raise RelayRefusal("no-node", HTTPStatus.SERVICE_UNAVAILABLE, NO_NODE)
        return picks

    async def send(
        self,
        pick: str | None,
        method: str,
        target: str,
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
        *,
        free: bool = False,
    ) -> HttpResponse:
        """Send a request to the node that `pick` selects, and read the whole response. Raises OverBudget.

        If that node refuses the connection, another one may respond; a response header names it. If the selected node
        has left the lane, the status is 503. Without a `pick`, the request is routed like any other.

        - `headers`: are added to the client's, and must be in lower case.
        - `free`: never charge the client for this request."""

        fields = {**({PICK: pick} if pick else {}), **(headers or {})}

        def call(decision: Decision) -> Awaitable[HttpResponse]:
            return self._sender.fetch_at(method, target, body, decision, fields)

        try:
            response = await (call(self._charge.free) if free else self._charge.send(call))
        except OSError:
            return error_response(HTTPStatus.BAD_GATEWAY, errors.MESSAGES[HTTPStatus.BAD_GATEWAY])
        if PICK in response.headers:
            return error_response(HTTPStatus.SERVICE_UNAVAILABLE, NO_NODE)
        return response

    def settle(self) -> None:
        """Charge the client's API key for its request, unless one of the requests to nodes has already done so."""
        self._charge.settle()
