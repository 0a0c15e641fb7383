"""Broadcasts of REST requests, such as a signed beacon block, so that a failing or badly peered node cannot lose them."""

from __future__ import annotations

from http import HTTPStatus

from nodegate.haproxy.contract.decision import Decision
from nodegate.relay.http.client import Client
from nodegate.relay.memory.budget import OverBudget
from nodegate.relay.requests.bodies import HttpResponse
from nodegate.relay.requests.sender import Sender
from nodegate.relay.requests.validators.lane import Lane, RelayRefusal, best_response
from nodegate.relay.tasks import BackgroundTasks


class RestBroadcasts:
    """Owns the copies that are still in flight after their client has its response."""

    def __init__(self, gateway: Client) -> None:
        self._gateway = gateway
        self._tasks = BackgroundTasks()

    async def close(self) -> None:
        await self._tasks.close()

    async def handle(self, sender: Sender, decision: Decision, body: bytes) -> HttpResponse | None:
        """Send the request to the decided number of nodes at once. Returns the first response with status 200, or else the
        one with the lowest status; None if the request has to go to a single node. Raises OverBudget."""
        tried: set[str] = set()
        response = await self._broadcast(sender, decision, body, tried)
        if response is None or response.status < HTTPStatus.INTERNAL_SERVER_ERROR:
            return response
        return await self._broadcast(sender, decision.without_cost(), body, tried)

    async def _broadcast(
        self, sender: Sender, decision: Decision, body: bytes, tried: set[str]
    ) -> HttpResponse | None:
        """Prefers the nodes that are not in `tried`, and adds those that it takes."""
        assert decision.allowed is not None
        request = sender.request
        # HAProxy must not retry a copy on a node that gets its own.
        once = decision.without_retries()
        lane = Lane(self._gateway, sender, once)
        headers = {"content-type": request.headers.get("content-type", "application/json")}

        async def send_copy(lane: Lane, pick: str) -> HttpResponse:
            return await lane.send(pick, request.method, request.raw_path, body, headers)

        try:
            picks = sorted(await lane.picks(backups=False), key=tried.__contains__)[: decision.allowed.nodes]
            if len(picks) == 1:
                return None
            tried.update(picks)
            outcome = await lane.broadcast(self._tasks, picks, len(body), send_copy, best_response)
        except (RelayRefusal, OverBudget):
            return None  # the number of nodes may be a second old, and one node is better than none
        return await outcome
