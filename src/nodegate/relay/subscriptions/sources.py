"""Chooses the nodes from which subscriptions get their data. That data reaches all subscribers, so a third party's is
used only if other owners confirm it.

Callers address a node by *turn*, a round-robin index. In a pool with third parties, a turn selects a trusted node.
While none serves, it selects a *panel*: one node each of several owners, whose agreed result counts as one node's."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from typing import Any, NamedTuple

from aiohttp import ClientWebSocketResponse

from nodegate.base.process.offload import offload
from nodegate.errors import Unavailable
from nodegate.kinds.differences import compact
from nodegate.model.trust import Trust
from nodegate.relay.jsonrpc import encode_call, json_field, json_object, result_response
from nodegate.relay.reads import MAX_MESSAGE_BYTES, NodeClient, Response
from nodegate.relay.subscriptions.panel_socket import PanelSocket

PANEL_OWNERS = 5
"""The most third parties, each from another owner, whose results are compared to get subscriptions' data while the pool
has no trusted node."""

HEADER_TIMEOUT = 1.0
"""Seconds to wait for third parties to agree on a block header."""
VOTE_TIMEOUT = 4.0
"""Seconds to wait for third parties to agree on any other result than a header, such as a block's logs."""

MAX_UNMATCHED_BYTES = 2**19
"""The size up to which a third party's response is always parsed. Parsing megabytes blocks the relay, so a larger one
is parsed only once another owner's response of at least half its size makes it plausible."""

Socket = ClientWebSocketResponse | PanelSocket


class Ballot(NamedTuple):
    """One node's result, in the two forms in which it is compared with other nodes' results."""

    whole: str
    """The complete result, as canonical JSON."""
    standard: str
    """The result as canonical JSON, with only the fields that all node software returns alike."""


def elect(trust: Trust, ballots: Mapping[str, Ballot]) -> str | None:
    """Return the JSON of the result that wins the nodes' vote under the pool's trust rules, or None.

    The vote compares only the fields that all node software returns alike. Other fields are included in the result only
    if the nodes agree on them too."""
    standard = trust.elect({node: each.standard for node, each in ballots.items()})
    whole = trust.elect({node: each.whole for node, each in ballots.items() if each.standard == standard})
    return whole or standard


class Sources(NodeClient):
    """A client for a pool's nodes that returns only results from a trusted node, or on which several owners agree.

    That holds if the caller lets it choose the node. A call that names a server returns that server's result
    unconfirmed."""

    def trust(self) -> Trust:
        return self.members().trust

    @property
    def spares_calls(self) -> bool:
        """True if only providers serve the pool, so that each call has a price."""
        return self.members().spares_calls

    def third_party_at(self, node: int | str) -> str | None:
        """Return the node's id if `node` names a third party's server, or "" if that server is no longer in service.

        Return None if its results can be trusted. That is always so if `node` is a round-robin index, because such
        calls go to a trusted node, or to several owners that have to agree."""
        if isinstance(node, int):
            return None
        members = self.members()
        name = members.node_of(node)
        return None if members.trust.is_trusted(name) else name

    @property
    def needs_panel(self) -> bool:
        """True if the pool has third parties and no trusted node serves, so that several owners must agree on each
        result."""
        members = self.members()
        return bool(members.trust.owners) and members.trust.trusted.isdisjoint(members.servers)

    def rotation(self) -> list[str]:
        members = self.members()
        return members.first_tier(members.trust.trusted if members.trust.owners else members.servers)

    def servers_for(self, turn: int) -> dict[str, str]:
        """Choose the servers to ask in a pool with third parties: a trusted one, or else one each of several owners.

        Returns their names by node id, or nothing if they are too few to confirm a result."""
        members = self.members()
        if nodes := self.rotation():
            chosen = [nodes[turn % len(nodes)]]
        else:
            owners = list(members.trust.by_owner(sorted(members.servers)).values())
            seats = (divmod(turn + seat, len(owners)) for seat in range(min(PANEL_OWNERS, len(owners))))
            chosen = [owners[owner][lap % len(owners[owner])] for lap, owner in seats]
        if not members.trust.confirms(chosen):
            return {}
        return {node: members.servers[node] for node in chosen}

    async def open_socket(self, turn: int, max_bytes: int = MAX_MESSAGE_BYTES) -> Socket:
        """Open a WebSocket to a trusted node, or else a combined one to several owners' nodes. Raises
        aiohttp.ClientError and OSError."""
        if not self.trust().owners:
            return await self.connect(turn, max_bytes)
        servers = self.servers_for(turn)
        if not servers:
            raise ConnectionError(f"pool {self.pool} has no trusted node, and too few established owners")
        if all(map(self.trust().is_trusted, servers)):
            return await self.connect(servers.popitem()[1], max_bytes)
        socket = PanelSocket(servers, self.trust)
        await socket.open(lambda node: self.connect(servers[node], max_bytes))
        return socket

    def is_leaving(self, socket: Socket) -> bool:
        """True if a WebSocket leads to a node that is out of service."""
        members = self.members()
        if isinstance(socket, PanelSocket):
            return not socket.nodes <= members.servers.keys()
        return members.is_out(self.server_of(socket))

    def server_of(self, socket: Socket) -> str:
        """The name of the server to which a WebSocket leads; empty if unknown, or if it combines several."""
        return "" if isinstance(socket, PanelSocket) else self.socket_servers.get(socket, "")

    def other_turn(self, server: str, turn: int) -> int | None:
        """Return the round-robin index of a trusted node other than `server`; None if there is none. Increasing `turn`
        cycles through these nodes."""
        servers = self.members().servers
        others = [index for index, node in enumerate(self.rotation()) if servers.get(node) != server]
        return others[turn % len(others)] if others else None

    async def open_other(self, socket: Socket, turn: int, max_bytes: int = MAX_MESSAGE_BYTES) -> Socket:
        """Open a WebSocket to replace `socket`, preferably to another node. The same node is accepted only if `socket`
        is already closed. Raises aiohttp.ClientError and OSError."""
        other = self.other_turn(self.server_of(socket), turn)
        return await self.unless_same(
            socket, await self.open_socket(turn if other is None else other, max_bytes)
        )

    async def unless_same(self, old: Socket, new: Socket) -> Socket:
        """Return the WebSocket `new`, after checking that it can replace `old`. If both are connected to the same node
        and `old` is still open, close `new` and raise OSError."""
        server = self.server_of(old)
        if server and server == self.server_of(new) and not old.closed:
            await new.close()
            raise ConnectionError(f"pool {self.pool} has no other node for a WebSocket")
        return new

    def has_other(self, socket: Socket) -> bool:
        """True if the pool has a trusted node besides the one to which this WebSocket is connected, so that their
        events can be compared. False for a combined WebSocket to several third parties, where one silent node does no
        harm."""
        server = self.server_of(socket)
        return bool(server) and self.other_turn(server, 0) is not None

    async def call(self, method: str, params: list[Any], turn: int) -> tuple[int, Any]:
        if not self.needs_panel:
            return await super().call(method, params, turn)
        result = await self._agreed(method, params, turn)
        if result is None:
            raise Unavailable(f"too few owners of pool {self.pool} agree on {method}")
        self.node = ""
        return turn, json_object(result.encode())

    async def _agreed(self, method: str, params: list[Any], turn: int) -> str | None:
        return await self._vote(encode_call(method, params), turn, HEADER_TIMEOUT)

    async def survey(
        self, method: str, params: list[Any], *, nodes: int, timeout: float, without: int | None = None
    ) -> list[Any]:
        """Return several nodes' results for one call. If only third parties serve the pool, the list has just the one
        result on which their owners agree, or is empty."""
        if not self.needs_panel:
            return await super().survey(method, params, nodes=nodes, timeout=timeout, without=without)
        # A caller that excludes a node wants a second opinion on that node's result. Skip the call: while only third
        # parties serve, every result has already been confirmed by several owners.
        if without is not None:
            return []
        ballots = {
            node: each async for node, each in self._ballots(encode_call(method, params), self.best, timeout)
        }
        result = elect(self.trust(), ballots)
        return [] if result is None else [json_object(result.encode())]

    async def _post(
        self, body: bytes, node: int | str, *, once: bool = False, extra: Mapping[str, str] | None = None
    ) -> Response:
        if not self.trust().owners:
            return await super()._post(body, node, once=once, extra=extra)
        if isinstance(node, str):
            return await super()._post(body, node, once=True, extra=extra)
        servers = self.servers_for(node)
        if len(servers) == 1:
            return await self._post(body, servers.popitem()[1], extra=extra)
        result = await self._vote(body, node, VOTE_TIMEOUT)
        return Response() if result is None else Response(body=result_response("1", result.encode()))

    async def _vote(self, body: bytes, turn: int, timeout: float) -> str | None:
        """Send a call to several owners' nodes, and return a result as soon as the required number of owners agree on
        it, or else None.

        The rest are not awaited, so that no single owner can delay the result."""
        ballots = {}
        async with aclosing(self._ballots(body, turn, timeout)) as arriving:
            async for node, ballot in arriving:
                ballots[node] = ballot
                if (result := elect(self.trust(), ballots)) is not None:
                    return result
        return None

    async def _ballots(
        self, body: bytes, turn: int, timeout: float
    ) -> AsyncGenerator[tuple[str, Ballot], None]:
        """Send a call to several owners' nodes, and yield (node id, result) as the responses arrive."""
        method = json_field(body, "method")
        servers = self.servers_for(turn)
        nodes = {asyncio.create_task(self.send(body, server)): node for node, server in servers.items()}
        tasks = set(nodes)
        sizes = [0]
        unparsed: dict[str, bytes] = {}
        clock = asyncio.get_running_loop().time
        deadline = clock() + timeout + self.members().allowance(*servers.values())
        try:
            while tasks and (left := deadline - clock()) > 0:
                done, tasks = await asyncio.wait(tasks, timeout=left, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    _, unparsed[nodes[task]] = task.result()
                    sizes.append(len(unparsed[nodes[task]]))
                # A large response is parsed only once another owner has sent one of at least half its size. Parsing
                # megabytes blocks the relay, so one owner alone must not be able to cause it.
                limit = max(MAX_UNMATCHED_BYTES, 2 * sorted(sizes)[-2:][0])
                for node in [
                    node for node, each in unparsed.items() if len(each) <= limit or len(servers) == 1
                ]:
                    response = unparsed.pop(node)
                    if ballot := await offload(len(response), self.ballot_of, method, response):
                        yield node, ballot
        finally:
            for task in tasks:
                task.cancel()

    @classmethod
    def ballot_of(cls, method: str, response: bytes) -> Ballot | None:
        """Convert a node's response for comparison with other nodes'. Return None if it has no result."""
        try:
            document = json.loads(response)
            return cls._ballot(method, document["result"]) if document.get("error") is None else None
        except (ValueError, RecursionError, LookupError, TypeError, AttributeError):
            return None

    @staticmethod
    def _ballot(method: str, result: Any) -> Ballot | None:
        return None if result is None else Ballot(compact(result), compact(result))
