"""Recognises a node that is already in its pool under another address, where the kind's API reveals that."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from nodegate.base.text.placeholders import dig
from nodegate.components import GatewayContext
from nodegate.kinds.audits import Lookup, Marker, audits_of
from nodegate.kinds.documents import document_of
from nodegate.kinds.jsonrpc import Call, parse_single, single
from nodegate.model import Answer, Intent, Node, Question
from nodegate.nodes.probe.exchange import Deadline, Exchanger
from nodegate.nodes.probe.target import subject_of, upstreams_of
from nodegate.planner.upstream import at_verified_url
from nodegate.web.portal.check import PROBE_TIMEOUT, node_of
from nodegate.web.portal.records import Registration

MAX_CONCURRENT_REQUESTS = 64

ID_LENGTHS = range(24, 129)
"""Lengths at which a node's id counts as unique. A shorter id may come from a counter, which yields the same values on
other nodes."""


class Duplicates:
    """Detects that a newly registered node is already in its pool under another address. A match must never count
    against the existing node, because anybody can copy a node's identity."""

    def __init__(self, context: GatewayContext) -> None:
        self._context = context
        self._upstreams = upstreams_of(context.settings)
        self._slots = asyncio.Semaphore(MAX_CONCURRENT_REQUESTS)

    async def is_in_pool(self, registration: Registration) -> bool:
        """True if the registration's node seems to be in its pool already. Raises Unavailable if the registry cannot be
        read, or if this machine cannot probe."""
        kind = audits_of(registration.kind)
        node = node_of(registration)
        others = [
            other
            for other in (await self._context.registry.read()).nodes
            if other.pool == node.pool
            and other.intent is not Intent.REMOVE
            and (other.is_third_party or not other.is_provider)
        ]
        if others and kind.identity is not None:
            identity = await self._ask(node, kind.identity)
            return _is_unique(identity) and identity in await self._ask_all(others, kind.identity)
        if others and kind.marker is not None:
            return await self._shares_memory(node, others, kind.marker)
        return False

    async def _shares_memory(self, node: Node, others: Sequence[Node], marker: Marker) -> bool:
        """Whether `node` is the same machine as one of the `others`. The test creates a temporary object on `node`,
        such as a filter, and tries to delete it through the others.

        Another node could falsely report the deletion, so the object must also be gone from `node`.
        """
        name = await self._ask(node, Lookup(method=marker.create))
        deletion = Lookup(method=marker.delete, params=(name,))
        is_claimed = _is_unique(name) and True in await self._ask_all(others, deletion)
        return await self._ask(node, deletion) is not True and is_claimed

    async def _ask_all(self, nodes: Sequence[Node], lookup: Lookup) -> list[Any]:
        return await asyncio.gather(*(self._ask(node, lookup) for node in nodes))

    async def _ask(self, node: Node, lookup: Lookup) -> Any:
        """Send `lookup` to the node, and return the field that it selects; None after any error."""
        call = Call(method=lookup.method, params=lookup.params)
        request = Question(method="GET", path=lookup.path) if lookup.path else single(call)
        verified = at_verified_url(node, self._context.snapshot().observations.get(node.id))
        target = replace(subject_of(verified, self._upstreams).target, pinned=node.address)
        async with self._slots, Exchanger(max_bytes=self._context.settings.probe.max_bytes) as exchanger:
            response = (await exchanger.send(target, request, Deadline.within(PROBE_TIMEOUT))).outcome
        if not isinstance(response, Answer):
            return None
        return dig(
            document_of(response) if lookup.path else parse_single(call, response).result, lookup.field
        )


def _is_unique(name: Any) -> bool:
    return (
        isinstance(name, str)
        and len(name.removeprefix("0x").strip("0")) in ID_LENGTHS
        and len(name) in ID_LENGTHS
    )
