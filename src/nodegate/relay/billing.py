"""Bills API keys for the calls that the relay passes on to clients. `haproxy/guard/keys/usage.zig` has the rule.

HAProxy settles the receipt of a request that it has admitted before handing it over; the relay can only void that. For
the requests that the relay sends back, it gets the receipts, and settles them when it writes to the client. So a call
is not billed if its response is lost in between."""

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
    """`METHOD CALLS UNITS …` for the calls of an allowed request."""
    assert decision.allowed is not None
    call = decision.call
    return call.calls or f"{call.method} {decision.allowed.batch_size} {call.cost}"


def billed_only(decision: Decision) -> Decision:
    """For a repeat of calls that have counted against rate limits, but are on no bill."""
    free = decision.without_cost()
    if decision.key == NO_KEY or decision.allowed is None:
        return free
    return replace(free, call=replace(free.call, calls=tally_of(decision)))


class Bill:
    """The receipts for one response in `pool`. As a context manager, it cancels those that were not committed. `outer`
    is the header `CHARGED` of the client's request. `key` and `method` are known from the first receipt on."""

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
        self.method = ""
        self._outer = outer
        self._receipts: list[str] = []
        self._replaced: list[str] = []  # their holds last until the commit
        self._is_committed = False
        self._is_postponed = False
        self._is_closed = False

    @classmethod
    def of(cls, headers: Mapping[str, str]) -> Self:
        """For the client's request with these headers."""
        return cls(headers.get(ROUTE, "").partition("/")[0], headers.get(CHARGED, ""))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._is_closed = True
        self._settle(is_served=False)

    def add(self, receipt: str) -> None:
        """Add the header `CHARGED` of a response, which may be empty, or forged by a node."""
        if not receipt or not receipts.adopt(receipt):
            return
        _, self.key, tally = receipt.split("|", 2)
        self.method = tally.partition(" ")[0]
        self._receipts.append(receipt)
        if self._is_closed:  # another copy of a broadcast was faster
            self._settle(is_served=self._is_committed)

    def merge(self, part: Bill) -> None:
        """Take over the receipts of a part of the response."""
        self._receipts += part._receipts
        self._replaced += part._replaced
        part._receipts.clear()
        part._replaced.clear()

    def replace(self, served: Decision) -> None:
        """Bill the calls of this decision instead, unless the request belongs to one that is billed elsewhere."""
        key = self.key or served.key
        if key == NO_KEY or served.allowed is None or self._outer == receipts.CHARGED:
            return
        self._void_outer()
        self._replaced += self._receipts
        self._receipts = [receipts.without_hold(key, tally_of(served))]

    def cancel(self) -> None:
        """The calls so far are not served."""
        self._void_outer()
        self._settle(is_served=False)

    def check(self, status: int, headers: Mapping[str, str]) -> None:
        """Cancel, unless a response with this status and headers serves its calls."""
        if self.key and not is_served(status, headers):
            self.cancel()

    @contextmanager
    def postponed(self, rest: Content | None) -> Iterator[None]:
        """While the `rest` of a response is passed on. Its calls are billed afterwards, unless its node has broken it off."""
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
