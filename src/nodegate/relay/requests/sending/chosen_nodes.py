"""Supports handlers that choose nodes themselves: lists a lane's nodes, and charges the client for only one call.

A *pick* is the value of a request header with which the relay makes HAProxy send a call to one given node."""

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
    """Asks HAProxy which nodes serve a lane. `reads_socket` is HAProxy's socket for the relay's own queries."""

    def __init__(self, reads_socket: Path) -> None:
        self._reads = Client(reads_socket)

    def close(self) -> None:
        self._reads.close()

    async def picks(
        self, sender: Sender, decision: Decision, seed: int, *, backups: bool = True
    ) -> list[str]:
        """List the nodes of a call's lane, in order of preference. Each is given as the header value that makes HAProxy
        send a request to that node. Raises OverBudget.

        - `seed`: orders equally good nodes.
        - `backups`: if false, backup nodes are left out while there are other nodes."""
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
    """List a lane's nodes while HAProxy still runs an older nodegate's configuration, as during an upgrade.

    Older releases have no query for this list, so this function provokes a refusal by requesting the lane's millionth
    node. Release 0.6.0 names the lane's nodes in the refusal. Release 0.5.0 only gives their number, so they are then
    addressed by position."""

    def by_position(position: int) -> str:
        return f"{seed} {position}" if backups else f"{seed} {position} primary"

    try:
        response = await sender.fetch(b"", decision.without_cost(), {PICK: by_position(1_000_000)})
    except OSError:
        return []
    count, *servers = response.headers.get(PICK, "0").split(" ")
    return [*map(named_pick, servers)] or [*map(by_position, range(int(count)))]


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
