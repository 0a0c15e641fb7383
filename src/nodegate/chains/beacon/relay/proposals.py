"""Block production: a node gets the proposer's fee recipient immediately before it is asked for the block.

A beacon node forgets fee recipients when it restarts, so this keeps the fees from going to the wrong address. Building
a block has no side effects, so further nodes are asked if the first one fails or is slow."""

from __future__ import annotations

import json
import logging
from collections.abc import Callable
from http import HTTPStatus
from typing import Any

from msgspec.structs import replace

from nodegate.chains.beacon.registrations.formats import (
    FEE_RECIPIENTS,
    PROPOSER_PREFERENCES,
    Registration,
    Topic,
    batches,
    error_message,
)
from nodegate.chains.beacon.registrations.store import RegistrationStore, Scope
from nodegate.errors import Unavailable
from nodegate.haproxy.contract.headers import ANSWERED
from nodegate.relay.fan_out import fan_out
from nodegate.relay.requests.messages.bodies import HttpResponse
from nodegate.relay.requests.sending.lane import Lane, error_response

log = logging.getLogger("nodegate.subscriptions")

HEDGE_DELAY = 1.0
"""Seconds to wait for a beacon node to build a block before another node is asked too. A block must be published in the
first four seconds of its slot."""

MAX_NODES = 8
"""The most beacon nodes that are asked to build one block, if earlier ones fail or are slow."""

MAX_WITHOUT_LOOKUP = 256
"""The number of stored fee recipients up to which a node is sent all of them before it builds a block. With more, it is
cheaper to ask which validator is the proposer, and send only its fee recipient."""

FEE_RECIPIENT_BYTES = 250
"""The memory that one fee recipient takes after it has been read from the store."""

_ACCEPT_JSON = {"accept": "application/json"}

_UNCOMPRESSED = {"Cache-Control": "no-store, no-transform"}
"""The response header that keeps HAProxy from compressing a block, which takes too long for megabytes of blobs."""

_CLIENT_ERRORS = frozenset({HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_ACCEPTABLE})
"""The HTTP statuses which mean that a request to build a block is itself invalid, so that no other node is asked."""


class Proposal:
    """A validator's request that a node build the block of one slot.

    - `scope`: builds the query for the pool's stored registrations of one type, such as fee recipients.
    - `target`: the path and query of the request."""

    def __init__(
        self, lane: Lane, store: RegistrationStore, scope: Callable[[Topic], Scope], slot: int, target: str
    ) -> None:
        self._lane = lane
        self._store = store
        self._scope = scope
        self._slot = slot
        self._target = target

    async def produce(self) -> HttpResponse:
        """Return the first block that any node builds, or else an error. Raises RelayRefusal and OverBudget."""
        picks = await self._lane.picks()
        errors: list[HttpResponse] = []
        async with fan_out(
            self._attempt,
            picks[:MAX_NODES],
            allowed=lambda: 0 if any(each.status in _CLIENT_ERRORS for each in errors) else MAX_NODES,
            hedge_delay=HEDGE_DELAY,
            is_lost=lambda response: response.status >= HTTPStatus.INTERNAL_SERVER_ERROR,
        ) as responses:
            async for _, response in responses:
                if response.status == HTTPStatus.OK:
                    return replace(response, headers={**response.headers, **_UNCOMPRESSED})
                errors.append(response)
        # No node has built a block. The client gets a node's own error if there is one, because it says more
        # than the gateway's.
        return next((each for each in errors if ANSWERED in each.headers), errors[0])

    async def _attempt(self, pick: str) -> HttpResponse:
        preparations = await self._prepare(pick)
        if preparations and (last := preparations[-1]).status != HTTPStatus.OK:
            reason = error_message(last.status, last.body)
            message = f"no block was built, because the node did not accept the fee recipient ({reason})"
            return error_response(HTTPStatus.SERVICE_UNAVAILABLE, message)
        preferences = await self._read(PROPOSER_PREFERENCES)
        # Before the node builds the block, send it the proposer preferences that are stored for this slot. Errors are
        # ignored, because a node that already has the preferences may reject them as duplicates.
        await self._post(
            pick, PROPOSER_PREFERENCES, [each for each in preferences if each.last_slot == self._slot]
        )
        response = await self._lane.send(pick, "GET", self._target)
        builder = response.headers.get(ANSWERED)
        if response.status == HTTPStatus.OK and any(
            each.headers.get(ANSWERED) != builder for each in preparations
        ):
            return error_response(HTTPStatus.SERVICE_UNAVAILABLE, "the node failed before it built the block")
        return response

    async def _prepare(self, pick: str) -> list[HttpResponse]:
        """Make sure that a node has the proposer's fee recipient before it builds a block, and return its responses.

        If few fee recipients are stored, all are sent, which saves asking which validator is the proposer."""
        few = await self._read(FEE_RECIPIENTS, limit=MAX_WITHOUT_LOOKUP + 1)
        if len(few) <= MAX_WITHOUT_LOOKUP:
            responses = await self._post(pick, FEE_RECIPIENTS, few)
            # If the node rejects the list of fee recipients with status 400, another validator's entry may be the
            # cause. In that case continue below, and send only the proposer's.
            if not responses or responses[-1].status != HTTPStatus.BAD_REQUEST:
                return responses
        # Only the proposer's fee recipient is read from the store, or all of them if the node cannot name the proposer.
        needed = await self._read(FEE_RECIPIENTS, key=await self._proposer(pick))
        with self._lane.reservation.budget.reserve(self._lane.reservation.client) as reservation:
            await reservation.grow(len(needed) * FEE_RECIPIENT_BYTES, within=0)
            return await self._post(pick, FEE_RECIPIENTS, needed)

    async def _proposer(self, pick: str) -> str | None:
        """Ask the node that will build the block for the validator index of the slot's proposer. Return
        None if that fails."""
        try:
            spec = await self._get(pick, "/eth/v1/config/spec")
            epoch = self._slot // int(spec["SLOTS_PER_EPOCH"])
            duties = await self._get(pick, f"/eth/v1/validator/duties/proposer/{epoch}")
            proposers = {int(duty["slot"]): int(duty["validator_index"]) for duty in duties}
            return str(proposers[self._slot])
        except (ValueError, KeyError, TypeError, ZeroDivisionError):
            return None

    async def _get(self, pick: str, path: str) -> Any:
        """GET a path from a node, and return the response's `data`. Raises ValueError, KeyError or TypeError if it has
        none."""
        response = await self._lane.send(pick, "GET", path, headers=_ACCEPT_JSON, free=True)
        return json.loads(response.body)["data"]

    async def _post(self, pick: str, topic: Topic, registrations: list[Registration]) -> list[HttpResponse]:
        """Send registrations to a node in batches, and return the responses up to the first error."""
        headers = {**_ACCEPT_JSON, **topic.headers}
        responses = []
        for body in batches(registrations):
            responses.append(await self._lane.send(pick, "POST", topic.path, body, headers, free=True))
            if responses[-1].status != HTTPStatus.OK:
                break
        return responses

    async def _read(self, topic: Topic, *, key: str | None = None, limit: int = -1) -> list[Registration]:
        try:
            return await self._store.read(self._scope(topic), key=key, limit=limit)
        # If the database of validator registrations fails, the node is asked to build the block without being sent them
        # first. The node most likely has them already.
        except Unavailable as error:
            log.error("%s", error)
            return []
