"""Sends a validator client's registrations, such as fee recipients, to all nodes of the lane. Once a node has accepted
them, they are stored so that they can be replayed to nodes later."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from http import HTTPStatus

from nodegate.base.process.offload import offload
from nodegate.chains.beacon.registrations.formats import (
    SSZ,
    Registration,
    TooMany,
    error_message,
    json_body,
    parse,
)
from nodegate.chains.beacon.registrations.store import RegistrationStore, Scope
from nodegate.errors import Malformed, Unavailable
from nodegate.haproxy.contract.errors import REGISTRATION_ERRORS
from nodegate.relay.requests.messages.bodies import HttpResponse
from nodegate.relay.requests.sending.lane import Lane, RelayRefusal, error_response
from nodegate.relay.tasks import BackgroundTasks

log = logging.getLogger("nodegate.subscriptions")

GRACE_SECONDS = 0.5
"""Seconds to wait for the other nodes after one has accepted a validator's registrations, so that the client learns of
rejections. Requests to slower nodes continue in the background."""

PARSED_SIZE_FACTOR = 3
"""The memory for parsed registrations, as a multiple of the size of their body."""

MAX_BODY_MIB = 12
"""The largest body of a registration request: about 28,000 builder registrations as JSON.

With its parsed copies, such a body fills a client's share of the memory budget."""

_SSZ_UNSUPPORTED = frozenset({HTTPStatus.UNSUPPORTED_MEDIA_TYPE, HTTPStatus.BAD_REQUEST})
"""The statuses with which a node rejects an SSZ body, which is then sent as JSON.

Only JSON is mandatory for nodes. Prysm parses every body as JSON, and so responds with 400."""

Copies = Sequence[asyncio.Task[HttpResponse]]


class Registrar:
    """Sends validators' registrations to all nodes, and stores them. Requests to slow nodes continue in its background
    tasks after the client has its response."""

    def __init__(self, store: RegistrationStore) -> None:
        self._store = store
        self._tasks = BackgroundTasks()

    async def close(self) -> None:
        await self._tasks.close()

    async def register(self, lane: Lane, scope: Scope, content_type: str, body: bytes) -> HttpResponse:
        """Send a client's registrations to all nodes, and return the response for the client. Raises RelayRefusal and
        OverBudget."""
        if len(body) > MAX_BODY_MIB * 2**20:
            raise _refusal("registration-limit", f"{MAX_BODY_MIB} MiB per request")
        await lane.reservation.grow(PARSED_SIZE_FACTOR * len(body))
        registrations = await self._validated(scope, content_type, body)
        picks = await lane.picks()
        # The registrations are sent and stored even if the client disconnects. Otherwise nodes could have newer ones
        # than the store.
        lane = await lane.detached(len(body), len(picks))
        is_ssz = content_type == SSZ and scope.topic.ssz is not None

        async def send_copy(pick: str) -> HttpResponse:
            if not is_ssz:
                return await lane.send(pick, "POST", scope.topic.path, body)
            response = await lane.send(pick, "POST", scope.topic.path, body, {"content-type": SSZ})
            if response.status not in _SSZ_UNSUPPORTED:
                return response
            as_json = json_body(each.item for each in registrations)
            return await lane.send(pick, "POST", scope.topic.path, as_json)

        copies = [self._tasks.start(send_copy(pick)) for pick in picks]
        outcome = self._tasks.start(self._conclude(scope, registrations, copies))
        everything = asyncio.gather(outcome, *copies, return_exceptions=True)
        everything.add_done_callback(lambda _: lane.reservation.release())
        return await asyncio.shield(outcome)

    async def _validated(self, scope: Scope, content_type: str, body: bytes) -> list[Registration]:
        topic = scope.topic
        full = _refusal("registration-limit", f"{topic.capacity:,} {topic.label} per pool")
        try:
            registrations = await offload(len(body), parse, topic, body, content_type, scope.now)
        except TooMany:
            raise full from None
        except Malformed as error:
            raise _refusal("registration-invalid", str(error)) from None
        try:
            has_room = await self._store.has_room(scope, registrations)
        except Unavailable:
            # The database is unavailable, so skip the check that it has space for these registrations: the nodes need
            # them anyway. The client gets an error later, if storing them fails too.
            return registrations
        if not has_room:
            raise full
        return registrations

    async def _conclude(
        self, scope: Scope, registrations: list[Registration], copies: Copies
    ) -> HttpResponse:
        accepted = await _best_response(copies)
        if accepted.status != HTTPStatus.OK:
            return accepted
        try:
            await self._store.put(scope, registrations)
        except Unavailable as error:
            log.error("%s", error)
            message = "a node has accepted the registrations, but the gateway cannot store them"
            return error_response(HTTPStatus.INTERNAL_SERVER_ERROR, message)
        done, _ = await asyncio.wait(copies, timeout=GRACE_SECONDS)
        rejections = [copy.result() for copy in done if copy.result().status == HTTPStatus.BAD_REQUEST]
        if not rejections or scope.topic.gossiped:
            return accepted
        reason = error_message(rejections[0].status, rejections[0].body)
        message = f"{len(rejections)} of {len(copies)} nodes rejected the {scope.topic.label} ({reason})"
        return error_response(HTTPStatus.BAD_REQUEST, f"{message}; they are in effect on those that accepted")


async def _best_response(copies: Copies) -> HttpResponse:
    """The first response with status 200, or else the one with the lowest status."""
    for next_done in asyncio.as_completed(copies):
        if (response := await next_done).status == HTTPStatus.OK:
            return response
    return min((task.result() for task in copies), key=lambda response: response.status)


def _refusal(rule: str, detail: str) -> RelayRefusal:
    status, _, text = REGISTRATION_ERRORS[rule]
    return RelayRefusal(rule, status, text.format(detail))
