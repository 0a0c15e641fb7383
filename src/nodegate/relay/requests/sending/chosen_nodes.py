"""Calls to chosen nodes of a lane: which nodes it has, and which of the calls is charged.

A *pick* is a value of the header `PICK`, and names one node."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

from nodegate.common.model.lanes import backend_name
from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import PICK
from nodegate.haproxy.contract.referrals import RecordQuery
from nodegate.relay.billing import Bill
from nodegate.relay.http.client import Client
from nodegate.relay.requests.messages.bodies import HttpResponse
from nodegate.relay.requests.sending.own_reads import read_record
from nodegate.relay.requests.sending.sender import Sender


def named_pick(server: str) -> str:
    return f"0 0 ={server}"


class Lanes:
    """Lists the nodes of lanes. `reads_socket` is where HAProxy serves its record."""

    def __init__(self, reads_socket: Path) -> None:
        self._reads = Client(reads_socket)

    def close(self) -> None:
        self._reads.close()

    async def picks(
        self, sender: Sender, decision: Decision, seed: int, *, backups: bool = True
    ) -> list[str]:
        """One for each node in the lane of `decision`, best first. The `seed` orders equal nodes. Without `backups`, those
        are left out while there are other nodes. Raises OverBudget."""
        query = RecordQuery(
            pool=sender.pool,
            backend=backend_name(sender.pool, decision.call.lane),
            decision=decision.serialize(),
            listing="all" if backups else "balanced",
            seed=seed,
        )
        servers = None
        with suppress(OSError):
            servers = (await read_record(self._reads, query)).listing
        if servers is None:
            return await _picks_of_old_worker(sender, decision, seed, backups=backups)
        return [named_pick(server) for server in servers.split()]


async def _picks_of_old_worker(sender: Sender, decision: Decision, seed: int, *, backups: bool) -> list[str]:
    """During an upgrade. An HAProxy of 0.6.0 lists a lane only when it refuses a call for a position beyond its end. One of
    0.5.0 only counts its nodes, and takes their positions."""

    def by_position(position: int) -> str:
        return f"{seed} {position}" if backups else f"{seed} {position} primary"

    try:
        response = await sender.fetch(b"", decision.without_cost(), {PICK: by_position(1_000_000)})
    except OSError:
        return []
    count, *servers = response.headers.get(PICK, "0").split(" ")
    return [*map(named_pick, servers)] or [*map(by_position, range(int(count)))]


class OneCharge:
    """A client's request is charged once, however many chosen nodes get it. Its first call carries the `decision` with the
    cost, and the others are `free`. `bill` is that of the request."""

    def __init__(self, decision: Decision, bill: Bill) -> None:
        self.free = decision.without_cost()
        self._decision = decision
        self._bill = bill
        self._is_due = True
        self._lacks_receipt = False

    async def send(self, call: Callable[[Decision], Awaitable[HttpResponse]]) -> HttpResponse:
        """Make the `call` with one of the two decisions."""
        if not self._is_due:
            return await call(self.free)
        self._is_due = False
        try:
            response = await call(self._decision)
        except BaseException:  # also if it is cancelled because another node was faster
            self._lacks_receipt = True
            raise
        # HAProxy charges nothing for a node that has left the lane, so the next call takes the cost.
        self._is_due = PICK in response.headers
        return response

    def settle(self) -> None:
        """Before the client gets its response: bill the request if only free calls have served it."""
        if self._is_due or self._lacks_receipt:
            self._bill.replace(self._decision)
