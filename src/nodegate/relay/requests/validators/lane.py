"""Requests to specific beacon nodes of a lane, on behalf of a client's request."""

from __future__ import annotations

import asyncio
import copy
import zlib
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from http import HTTPStatus
from typing import Any

from nodegate.common.model.refusals import SERVER_ERROR
from nodegate.haproxy.contract import errors
from nodegate.haproxy.contract.decision import Decision, Refusal
from nodegate.haproxy.contract.headers import CHARGED, CLIENT_NETWORK, PICK
from nodegate.relay.http.client import Client
from nodegate.relay.requests.bodies import REQUEST_BYTES, HttpResponse, Read, receive
from nodegate.relay.requests.executor import decision_header
from nodegate.relay.requests.parsed import admitted
from nodegate.relay.requests.picks import lane_picks
from nodegate.relay.requests.sender import Sender, call_headers
from nodegate.relay.tasks import BackgroundTasks

NO_NODE = "no node for validators can take the request now, try again soon"

Copies = Sequence[asyncio.Task[HttpResponse]]
SendCopy = Callable[["Lane", str], Coroutine[Any, Any, HttpResponse]]
Conclude = Callable[[Copies], Coroutine[Any, Any, HttpResponse]]


class RelayRefusal(Exception):
    """The relay refuses a request. HAProxy then logs it, charges it and responds, as for the guard's refusals."""

    def __init__(self, rule: str, status: int, reason: str) -> None:
        super().__init__(reason)
        self.refusal = Refusal(rule=rule, status=int(status), code=SERVER_ERROR, reason=reason)


def error_response(status: int, message: str) -> HttpResponse:
    """An error in the format of the beacon API."""
    body = errors.body(errors.Style.BEACON, int(status), message)
    return HttpResponse(status=status, headers={"content-type": "application/json"}, body=body.encode())


class Lane:
    """The nodes that serve the lane of `decision`. Responses count against the reservation of `sender`. The client is
    charged once, for the first request that is not `free`."""

    def __init__(self, gateway: Client, sender: Sender, decision: Decision) -> None:
        self._gateway = gateway
        self._sender = sender
        self._decision = admitted(decision, sender.request)
        self.reservation = sender.reservation

    async def broadcast(
        self, tasks: BackgroundTasks, picks: Sequence[str], body_size: int, send: SendCopy, conclude: Conclude
    ) -> Awaitable[HttpResponse]:
        """Start to `send` a copy of a body to each of these nodes, and return what `conclude` will make of
        them. All of that goes on in `tasks` if the client leaves, with memory of its own. Raises OverBudget."""
        lane = copy.copy(self)
        lane.reservation = self.reservation.budget.reserve(self.reservation.client)
        await lane.reservation.grow(body_size + len(picks) * REQUEST_BYTES)
        copies = [tasks.start(send(lane, pick)) for pick in picks]
        outcome = tasks.start(conclude(copies))
        everything = asyncio.gather(outcome, *copies, return_exceptions=True)
        everything.add_done_callback(lambda _: lane.reservation.release())
        return asyncio.shield(outcome)

    async def picks(self, *, backups: bool = True) -> list[str]:
        """As `lane_picks`, in an order that depends on the client. Raises RelayRefusal if the lane has no node."""
        seed = zlib.crc32(self._sender.request.headers[CLIENT_NETWORK].encode())
        if not (picks := await lane_picks(self._sender, self._decision, seed, backups=backups)):
            raise RelayRefusal("no-node", HTTPStatus.SERVICE_UNAVAILABLE, NO_NODE)
        return picks

    async def send(
        self,
        pick: str,
        method: str,
        target: str,
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
        *,
        free: bool = False,
    ) -> HttpResponse:
        """Send a request with the client's and these lower-case `headers` to a node, and read the whole response.
        If that node has just failed, another one may respond: see `ANSWERED`. If it has left the lane, the status is 503.
        Raises OverBudget."""
        decision = self._decision
        if free:
            decision = decision.without_cost()
        else:
            self._decision = decision.without_cost()
        fields = call_headers(self._sender.request.headers) | decision_header(decision)
        fields |= {PICK: pick, **(headers or {})}
        try:
            reply = await self._gateway.request(method, target, fields.items(), body, reuse=False)
            self._sender.bill.add(reply.headers.pop(CHARGED, ""))
            response = await receive(reply, self.reservation, Read.WHOLE)
        except OSError:
            return error_response(HTTPStatus.BAD_GATEWAY, errors.MESSAGES[HTTPStatus.BAD_GATEWAY])
        if PICK in response.headers:
            return error_response(HTTPStatus.SERVICE_UNAVAILABLE, NO_NODE)
        return response


async def best_response(copies: Copies) -> HttpResponse:
    """The first response with status 200, or else the one with the lowest status."""
    for next_done in asyncio.as_completed(copies):
        if (response := await next_done).status == HTTPStatus.OK:
            return response
    return min((task.result() for task in copies), key=lambda response: response.status)
