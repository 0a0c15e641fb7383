"""Broadcasts of REST requests, such as a signed beacon block, so that a failing or badly peered node cannot lose them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from http import HTTPStatus
from typing import Any

from nodegate.haproxy.contract.decision import Decision
from nodegate.relay.fan_out import fan_out
from nodegate.relay.memory.budget import OverBudget
from nodegate.relay.requests.messages.bodies import HttpResponse
from nodegate.relay.requests.sending.chosen_nodes import Lanes
from nodegate.relay.requests.sending.lane import NO_NODE, Lane, RelayRefusal, error_response
from nodegate.relay.requests.sending.sender import Sender
from nodegate.relay.tasks import BackgroundTasks


class RestBroadcasts:
    """Sends REST requests to several nodes, and owns the copies that are still in flight after the client's
    response."""

    def __init__(self, lanes: Lanes) -> None:
        self._lanes = lanes
        self._tasks = BackgroundTasks()

    async def close(self) -> None:
        await self._tasks.close()

    async def handle(self, sender: Sender, decision: Decision, body: bytes) -> HttpResponse | None:
        """Send a REST request to as many nodes at once as the policy says. Return the first response with status 200,
        or else the one with the lowest status.

        Return None if fewer than two nodes are up or memory is short. The caller then has the request load balanced as
        usual."""
        assert decision.allowed is not None
        nodes = decision.allowed.nodes
        request = sender.request
        headers = {"content-type": request.headers.get("content-type", "application/json")}
        lane = Lane(self._lanes, sender, decision)
        try:
            # Choose twice as many nodes as the broadcast has to reach, so that there are substitutes for those that
            # fail.
            picks = (await lane.picks(backups=False))[: 2 * nodes]
            if len(picks) == 1:
                return None
            lane = await lane.detached(len(body), nodes)
        except (RelayRefusal, OverBudget):
            # No node seems to be up, or memory is short. Skip the broadcast, and let HAProxy load balance the request.
            # It may still find a node, because the relay's list of nodes can be a second old.
            return None

        async def send_copy(pick: str | None) -> HttpResponse:
            try:
                return await lane.send(pick, request.method, request.raw_path, body, headers)
            # If memory is short, only the request to this node fails. The broadcast to the other nodes continues.
            except OverBudget:
                return error_response(HTTPStatus.SERVICE_UNAVAILABLE, NO_NODE)

        accepted: asyncio.Future[HttpResponse] = asyncio.get_running_loop().create_future()
        copies = self._tasks.start(_send_copies(send_copy, picks, nodes, accepted))
        copies.add_done_callback(lambda _: lane.reservation.release())
        await asyncio.wait((accepted, copies), return_when=asyncio.FIRST_COMPLETED)
        lane.settle()
        return accepted.result() if accepted.done() else copies.result()


async def _send_copies(
    send: Callable[[str | None], Coroutine[Any, Any, HttpResponse]],
    picks: Sequence[str],
    nodes: int,
    accepted: asyncio.Future[HttpResponse],
) -> HttpResponse:
    """Broadcast a request until `nodes` nodes have responded with a status below 500. Return the response with the
    lowest status.

    `accepted` receives the first response with status 200, so that the client need not wait for the others. Until then,
    each node that fails may be retried once.

    If the best status is a 4xx, one last copy is routed like an ordinary write. The chosen nodes may all have lacked a
    block that the client has seen, such as the block to which a validator attests."""
    responses: list[HttpResponse] = []
    async with fan_out(
        send,
        picks,
        needed=lambda: nodes - sum(not _has_failed(each) for each in responses),
        is_lost=lambda response: _has_failed(response) and not accepted.done(),
    ) as results:
        async for _, response in results:
            responses.append(response)
            if response.status == HTTPStatus.OK and not accepted.done():
                accepted.set_result(response)
    if HTTPStatus.BAD_REQUEST <= min(each.status for each in responses) < HTTPStatus.INTERNAL_SERVER_ERROR:
        responses.append(await send(None))
    return min(responses, key=lambda response: response.status)


def _has_failed(response: HttpResponse) -> bool:
    return response.status >= HTTPStatus.INTERNAL_SERVER_ERROR
