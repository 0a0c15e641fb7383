"""Bills API keys for the calls that the relay passes on to clients. `haproxy/guard/keys/usage.zig` has the rule.

Admitting a request reserves its calls against the key's quota, and yields a *receipt*. Settling the receipt bills the
calls if they were served, and releases them otherwise.

If HAProxy has admitted a request before passing it to the relay, HAProxy settles the receipt, and the relay can only
void it. For the requests that the relay sends back, the relay gets the receipts, and settles them when it writes to the
client. So a call is not billed if its response is lost in between."""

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
    """Return a copy of the decision whose calls are billed to the API key, but cost nothing against rate limits. Use it
    to resend calls that have already counted against the limits, but have not been billed."""
    free = decision.without_cost()
    if decision.key == NO_KEY or decision.allowed is None:
        return free
    return replace(free, call=replace(free.call, calls=tally_of(decision)))


class Bill:
    """The pending charges (receipts) to an API key for one response. As a context manager, it cancels on exit any that
    were not committed."""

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
        """The API key that is billed; empty until a receipt has named it."""
        self.method = ""
        """The first method in the most recently added billing receipt; empty until one is added."""
        self._outer = outer
        """The header `CHARGED` of the client's request: the billing receipt that HAProxy settles itself, if any."""
        self._receipts: list[str] = []
        self._replaced: list[str] = []
        """Superseded receipts. They are never billed, but keep their quota reserved until the bill is settled."""
        self._is_committed = False
        self._is_postponed = False
        self._is_closed = False

    @classmethod
    def of(cls, headers: Mapping[str, str]) -> Self:
        """Create the bill for a client's request, from the headers that HAProxy has added."""
        return cls(headers.get(ROUTE, "").partition("/")[0], headers.get(CHARGED, ""))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._is_closed = True
        self._settle(is_served=False)

    def add(self, receipt: str) -> None:
        """Add the billing receipt from a response's header `CHARGED`. An empty one, or one that a node forged, is
        ignored."""
        if not receipt or not receipts.adopt(receipt):
            return
        _, self.key, tally = receipt.split("|", 2)
        self.method = tally.partition(" ")[0]
        self._receipts.append(receipt)
        # A receipt can arrive after the response has ended, if another node of a broadcast was faster.
        if self._is_closed:
            self._settle(is_served=self._is_committed)

    def merge(self, part: Bill) -> None:
        """Move the pending charges of another bill, which covers a part of the same response, into this one."""
        self._receipts += part._receipts
        self._replaced += part._replaced
        part._receipts.clear()
        part._replaced.clear()

    def replace(self, served: Decision) -> None:
        """Replace the pending charges with the calls of the given decision. Do nothing if the request is part of
        another request that is billed separately."""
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
        """Bill the calls so far: their responses are being written to the client."""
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
