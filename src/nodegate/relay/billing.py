"""Charges API keys for the calls that the relay serves. `haproxy/guard/keys/usage.zig` defines which calls are charged.

When the guard admits a request, it reserves the calls against the key's quota, and issues a *receipt*: a string that
identifies this pending charge. *Settling* the receipt charges the calls if they were served, and releases the quota
otherwise.

If HAProxy has admitted a request before passing it to the relay, HAProxy settles the receipt, and the relay can only
void it. For the requests that the relay sends to nodes through HAProxy, the relay gets the receipts, and settles them
when it writes to the client. So a call is not charged if its response is lost in between."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Self

from msgspec.structs import replace

from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import CHARGED, ROUTE, RULE
from nodegate.haproxy.guard import receipts
from nodegate.relay.http.messages import Content

NO_KEY = "-"


def tally_of(decision: Decision) -> str:
    """Return an allowed request's usage for billing: `METHOD CALLS UNITS`, repeated for each method."""
    assert decision.allowed is not None
    call = decision.call
    return call.calls or f"{call.method} {decision.allowed.batch_size} {call.cost}"


def billed_only(decision: Decision) -> Decision:
    """Return a copy of the guard's decision on a request, whose calls are billed to the API key, but cost nothing
    against rate limits. Use it to resend calls that have already counted against the limits, but have not been
    billed."""
    free = decision.without_cost()
    if decision.key == NO_KEY or decision.allowed is None:
        return free
    return replace(free, call=replace(free.call, calls=tally_of(decision)))


class Bill:
    """The pending charges to an API key for the calls of one client request. They become final when the response is
    written to the client. As a context manager, it cancels on exit any that are still pending."""

    __slots__ = (
        "_is_closed",
        "_is_committed",
        "_is_postponed",
        "_outer",
        "_receipts",
        "_replaced",
        "key",
        "method",
        "pool",
    )

    def __init__(self, pool: str, outer: str = "") -> None:
        self.pool = pool
        self.key = outer.partition("|")[2]
        """The API key that pays for the request; empty until HAProxy has reported a charge for it."""
        self.method = ""
        """The RPC method of the most recently added charge (for a batch, its first method); empty until one is
        added."""
        self._outer = outer
        """Identifies the pending charge that HAProxy made for the client's request before passing it to the relay;
        empty if it made none. HAProxy finalizes that charge itself, and the relay can only cancel it."""
        self._receipts: list[str] = []
        self._replaced: list[str] = []
        """Pending charges that were superseded by a corrected one, as when a broadcast's charges for each node become a
        single charge. The API key never pays them, but they keep part of its quota reserved until the request is
        billed."""
        self._is_committed = False
        self._is_postponed = False
        self._is_closed = False

    @classmethod
    def of(cls, headers: Mapping[str, str]) -> Self:
        """Start tracking the charges to an API key for a client's request, given the headers that HAProxy has added."""
        return cls(headers.get(ROUTE, "").partition("/")[0], headers.get(CHARGED, ""))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._is_closed = True
        self._settle(is_served=False)

    def add(self, receipt: str) -> None:
        """Add the pending charge for a call that the relay has sent to a node. `receipt` is the value of HAProxy's
        response header `x-nodegate-charged`. An empty value, or one that a node has forged, is ignored."""
        if not receipt or not receipts.adopt(receipt):
            return
        _, self.key, tally = receipt.split("|", 2)
        self.method = tally.partition(" ")[0]
        self._receipts.append(receipt)
        # Settle a charge at once if HAProxy reports it after the client's request has ended, as when the slower node of
        # a broadcast responds. The API key pays if the client got a response. Otherwise the charge is cancelled.
        if self._is_closed:
            self._settle(is_served=self._is_committed)

    def merge(self, part: Bill) -> None:
        """Move the pending charges of `part` into this bill. `part` has collected them for some calls of the same
        client request."""
        self._receipts += part._receipts
        self._replaced += part._replaced
        part._receipts.clear()
        part._replaced.clear()

    def replace(self, served: Decision) -> None:
        """Charge the API key for exactly the calls in the guard's decision `served`, instead of the charges collected
        so far. For example, a call that was broadcast to several nodes is charged once.

        Do nothing if the relay has sent this request itself, to serve a client's request that is already being
        charged."""
        key = self.key or served.key
        if key == NO_KEY or served.allowed is None or self._outer == receipts.CHARGED:
            return
        self._void_outer()
        self._replaced += self._receipts
        self._receipts = [receipts.without_hold(key, tally_of(served))]

    def cancel(self) -> None:
        """Drop the pending charges, because their calls were not served."""
        self._void_outer()
        self._settle(is_served=False)

    def check(self, status: int, headers: Mapping[str, str]) -> None:
        """Drop the pending charges if the response's status and headers show that its calls were not served."""
        if self.key and not is_served(status, headers):
            self.cancel()

    @contextmanager
    def postponed(self, rest: Content | None) -> Iterator[None]:
        """Defer billing while the rest of a response's body is streamed to the client. If the node cuts the body off,
        the calls are not billed."""
        self._is_postponed = rest is not None
        try:
            yield
        finally:
            self._is_postponed = False
            if rest is not None and rest.is_cut_off():
                self.cancel()
            elif rest is not None and self._is_committed:
                self.commit()

    def commit(self) -> None:
        """Finalize the pending charges to the API key, because the response is being written to the client. While a
        body is streamed under `with self.postponed(…)`, they are only finalized when that context exits."""
        self._is_committed = True
        if not self._is_postponed:
            self._settle(is_served=True)

    def _void_outer(self) -> None:
        if self._outer:
            receipts.void(self._outer)

    def _settle(self, *, is_served: bool) -> None:
        while self._receipts:
            receipts.settle(self._receipts.pop(), self.pool, is_served=is_served)
        while self._replaced:
            receipts.settle(self._replaced.pop(), self.pool, is_served=False)


def is_served(status: int, headers: Mapping[str, str]) -> bool:
    return receipts.is_served(status, is_own_error=RULE in headers)
