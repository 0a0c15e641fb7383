"""Supports handlers that choose nodes themselves: lists a lane's nodes, and charges the client for only one call.

A *pick* is the value of a request header with which the relay makes HAProxy send a call to one given node."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import PICK
from nodegate.haproxy.contract.limits import MAX_PREFERRED_IN_RELAY
from nodegate.haproxy.contract.referrals import Flag, RecordQuery
from nodegate.model.lanes import backend_name
from nodegate.relay.billing import Bill
from nodegate.relay.http.client import Client
from nodegate.relay.requests.messages.bodies import HttpResponse
from nodegate.relay.requests.sending.own_reads import read_record
from nodegate.relay.tasks import BackgroundTasks


def named_pick(server: str) -> str:
    return f"0 0 ={server}"


class Lanes:
    """Asks HAProxy which nodes serve a lane. `reads_socket` is HAProxy's socket for the relay's own queries."""

    def __init__(self, reads_socket: Path) -> None:
        self._reads = Client(reads_socket)
        self._claims: Counter[tuple[str, str, str]] = Counter()
        self._counting = BackgroundTasks()

    async def close(self) -> None:
        await self._counting.close()
        self._reads.close()

    async def picks(self, pool: str, decision: Decision, seed: int, *, backups: bool = True) -> list[str]:
        """List the nodes of a call's lane, in order of preference. Each is given as the header value that makes HAProxy
        send a request to that node. The list is empty if HAProxy does not respond.

        - `seed`: orders equally good nodes.
        - `backups`: if false, backup nodes are left out while there are other nodes."""
        query = RecordQuery(
            pool=pool,
            backend=backend_name(pool, decision.call.lane),
            decision=decision.serialize(),
            listing="all" if backups else "balanced",
            seed=seed,
        )
        try:
            record = await read_record(self._reads, query)
        except OSError:
            return []
        return [named_pick(server) for server in record.listing.split()]

    async def trusted(self, pool: str, decision: Decision, seed: int) -> dict[str, str] | None:
        query = RecordQuery(
            pool=pool, backend=backend_name(pool), decision=decision.serialize(), trusted=True, seed=seed
        )
        try:
            lines = (await read_record(self._reads, query)).trusted
        except OSError:
            return None
        if lines is None:
            return None
        nodes = {}
        for server, flags, limit in map(str.split, lines.splitlines()):
            is_claimed = 0 < int(limit) <= self._claims[pool, decision.call.lane, server]
            nodes[server] = flags.replace(Flag.HAS_ROOM, "") if is_claimed else flags
        return nodes

    @contextmanager
    def claim(self, pool: str, decision: Decision, server: str) -> Iterator[None]:
        slot = Counter([(pool, decision.call.lane, server)])
        self._claims += slot
        try:
            yield
        finally:
            self._claims -= slot

    def count(self, pool: str, lines: Sequence[str]) -> None:
        if len(self._counting) < MAX_PREFERRED_IN_RELAY:
            self._counting.start(self._count(pool, lines))

    async def _count(self, pool: str, lines: Sequence[str]) -> None:
        query = RecordQuery(pool=pool, backend=backend_name(pool), decision="", counts="\n".join(lines))
        with suppress(OSError):
            await read_record(self._reads, query)


class OneCharge:
    """Charges a client's request once, however many nodes get a copy of it. Only the first copy carries the cost."""

    def __init__(self, decision: Decision, bill: Bill) -> None:
        self.free = decision.without_cost()
        """The guard's decision with a cost of zero, for the copies of the request that are not charged."""
        self._decision = decision
        self._bill = bill
        self._is_due = True
        self._lacks_receipt = False

    async def send(self, call: Callable[[Decision], Awaitable[HttpResponse]]) -> HttpResponse:
        """Send the client's request to one of several nodes, by running `call` with the guard's decision. The
        decision's cost is set to zero unless this is the first request, so that the client pays once."""
        if not self._is_due:
            return await call(self.free)
        self._is_due = False
        try:
            response = await call(self._decision)
        # HAProxy reports what to charge the API key in a response header. This call has failed or was cancelled, so
        # there is no such header. Remember to charge the key when the client's request ends.
        except BaseException:
            self._lacks_receipt = True
            raise
        # Charge the next copy of the request instead if the response has the header `PICK`. That header means that the
        # chosen node has left the lane, so HAProxy has charged nothing.
        self._is_due = PICK in response.headers
        return response

    def settle(self) -> None:
        """Charge the request to the client's API key, unless the response to one of its copies has already done so.
        Call this before the client gets its response."""
        if self._is_due or self._lacks_receipt:
            self._bill.replace(self._decision)
