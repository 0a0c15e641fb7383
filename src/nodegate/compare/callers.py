"""Sends calls to a node or a gateway, at a limited rate, and finds a client address for each node."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from ipaddress import IPv4Address

from nodegate.base.net.addresses import host_port, with_query
from nodegate.compare.calls import Call
from nodegate.compare.outcomes import Outcome
from nodegate.compare.transports import Protocol, Transport
from nodegate.errors import Unavailable
from nodegate.model import Answer, Failure
from nodegate.model.refusals import LIMIT_EXCEEDED
from nodegate.nodes.probe.exchange import Deadline, Exchanger
from nodegate.nodes.probe.target import Target

TIMEOUT = 60.0
MAX_RESPONSE_BYTES = 64 << 20
BACKOFF = (2.0, 10.0, 50.0)
"""The pauses after a rate limit's refusals. Together they outlast a window of a minute."""

FIRST_CLIENT = IPv4Address("127.99.0.1")
ADDRESSES_PER_NODE = 20
"""How many addresses are tried for each node in service. A node of average weight gets none once in 10^8 runs."""

_BATCH_LIMITS = frozenset({"batch-size", "cost", "cost-over-limit"})


@dataclass(slots=True)
class Pace:
    """Spaces calls evenly, at `rate` per second."""

    rate: float
    _due: float = 0.0

    async def wait(self, calls: int) -> None:
        now = asyncio.get_running_loop().time()
        start = max(now, self._due)
        self._due = start + calls / self.rate
        await asyncio.sleep(start - now)


@dataclass(frozen=True, slots=True)
class Caller:
    """One client of a node or a gateway."""

    protocol: Protocol
    pace: Pace
    exchanger: Exchanger
    target: Target

    async def exchange(
        self, calls: Sequence[Call], transport: Transport = Transport.ALONE
    ) -> Answer | Failure:
        request = self.protocol.request(calls, transport)
        if transport is Transport.WEBSOCKET:
            target = self.target
            path = with_query(self.protocol.traffic.socket_path_of(target.path), target.query)
            url = f"{target.scheme}://{host_port(target.host, target.port)}{path}"
            request = replace(request, websocket=url)
        await self.pace.wait(len(calls))
        return (await self.exchanger.send(self.target, request, Deadline.within(TIMEOUT))).outcome

    async def ask(self, calls: Sequence[Call], transport: Transport = Transport.ALONE) -> dict[Call, Outcome]:
        """Send the calls one after another, or as a batch."""
        if transport is not Transport.BATCH or not calls:
            return {call: (await self._patiently([call], transport))[0] for call in calls}
        outcomes = await self._patiently(calls, transport)
        if len(calls) > 1 and outcomes[0].rule in _BATCH_LIMITS:
            half = len(calls) // 2
            return await self.ask(calls[:half], transport) | await self.ask(calls[half:], transport)
        return dict(zip(calls, outcomes, strict=True))

    async def error_of(self, call: Call) -> str | None:
        return (await self.ask([call]))[call].error

    async def _patiently(self, calls: Sequence[Call], transport: Transport) -> list[Outcome]:
        """Send a request, and wait out a rate limit. Raises Unavailable if that lasts, as a quota does."""
        for pause in (0.0, *BACKOFF):
            await asyncio.sleep(pause)
            response = await self.exchange(calls, transport)
            outcomes = self.protocol.outcomes(response, len(calls))
            is_limited = isinstance(response, Answer) and response.status == 429
            # Only the code shows a rate limit over a WebSocket. Nodes also use it for results that are too large.
            if not is_limited and (
                transport is not Transport.WEBSOCKET or outcomes[0].code != LIMIT_EXCEEDED
            ):
                break
        if is_limited:
            raise Unavailable(
                f"{self.target.host_header} has refused calls for a minute: {outcomes[0].error}"
            )
        return outcomes


async def clients_by_node(
    gateway: Caller, call: Call, names: Mapping[str, str], pool_size: int, stack: AsyncExitStack
) -> dict[str, Caller]:
    """Find a client of each node, by its id. `names` has the id for each name that the gateway may give a node.

    Sticky sessions go by the client's address, and on the gateway's machine any loopback address can be the source.
    """
    uncached = replace(gateway.target, headers={**gateway.target.headers, "Cache-Control": "no-cache"})
    clients: dict[str, Caller] = {}
    for offset in range(ADDRESSES_PER_NODE * pool_size):
        source = str(FIRST_CLIENT + offset)
        async with Exchanger(max_bytes=MAX_RESPONSE_BYTES, source=source) as trial:
            response = await replace(gateway, exchanger=trial, target=uncached).exchange([call])
        if isinstance(response, Failure) or response.status != 200:
            break
        # The operator may have renamed the header that names the node.
        node = next((names[value] for value in response.headers.values() if value in names), None)
        if node is not None and node not in clients:
            exchanger = await stack.enter_async_context(
                Exchanger(max_bytes=MAX_RESPONSE_BYTES, source=source)
            )
            clients[node] = replace(gateway, exchanger=exchanger)
        if clients.keys() >= set(names.values()):
            break
    return clients
