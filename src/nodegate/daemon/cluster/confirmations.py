"""Asks the other gateways to confirm that they enforce a change that restricts access.

Each gateway keeps one record in the shared store. It holds that gateway's requests for confirmation, and the ids of
other gateways' requests that it has confirmed. A gateway confirms a request once its HAProxy enforces the requested
state, no matter how the change reached it."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from urllib.parse import quote, unquote

from pydantic import BaseModel, ValidationError

from nodegate.base.pace import wait_at_most
from nodegate.daemon.cluster.bans import ROUNDING
from nodegate.daemon.cluster.members import Member
from nodegate.errors import NodegateError, NotFound
from nodegate.model import Seconds
from nodegate.ports import KeyValues
from nodegate.views.cluster import UNCONFIRMED

PREFIX = "nodegate/confirmations/"

TIMEOUT = 5.0
"""Seconds for which a change waits for the confirmations of live gateways."""
CHECK_INTERVAL = 0.1
"""Seconds between two checks whether a change that another gateway wants confirmed has arrived here."""
RETRY_INTERVAL = 1.0
WATCH_TIMEOUT = Seconds(30.0)


class Rule(BaseModel):
    """What a gateway enforces for one API key, plan, policy or client. `version` identifies the key, plan or policy.
    `until` is the time at which the client's ban ends."""

    version: str = ""
    until: float = 0.0

    def satisfies(self, wanted: Rule) -> bool:
        return self.version == wanted.version and self.until >= wanted.until - ROUNDING


class Request(BaseModel):
    """A gateway's request that the others confirm that they enforce `rule`. `subject` names what was changed:
    `key/NAME`, `plan/NAME`, `client/ADDRESS` or `policy/KIND`."""

    subject: str
    rule: Rule


class Record(BaseModel):
    """What one gateway stores under `nodegate/confirmations/NAME`: its own requests for confirmation, by random id, and
    the ids of other gateways' requests that it has confirmed."""

    requests: dict[str, Request] = {}
    confirmed: set[str] = set()


def unconfirmed_warning(gateways: Sequence[Member]) -> str | None:
    """A warning that these gateways have not confirmed a change; None if there are none. Pure."""
    if not gateways:
        return None
    names = ", ".join(each.id if each.alive else f"{each.id} (not alive)" for each in gateways)
    subject = f"gateway {names} has" if len(gateways) == 1 else f"gateways {names} have"
    return f"{subject} {UNCONFIRMED}, and may not enforce it yet"


@dataclass(eq=False, kw_only=True)
class Confirmations:
    """Asks the other gateways to confirm that they enforce a change, and answers their requests in turn.

    The callback `members` returns the known gateways by name, dead ones included. The callback `enforced` returns what
    this gateway enforces for a subject such as `key/NAME`, or None if the subject does not apply here. It may raise
    NodegateError."""

    keys: KeyValues
    me: str
    members: Callable[[], Mapping[str, Member]]
    enforced: Callable[[str], Awaitable[Rule | None]]
    _own: Record = field(default_factory=Record)
    _written: Record = field(default_factory=Record)
    _others: dict[str, Record] = field(default_factory=dict)
    _is_readable: bool = True
    _check_until: float = 0.0
    _wake: asyncio.Event = field(default_factory=asyncio.Event)
    _listed: asyncio.Condition = field(default_factory=asyncio.Condition)

    def jobs(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        return {"other gateways' confirmations": self._follow, "confirmations": self._publish_forever}

    async def unconfirmed(self, subject: str) -> list[Member]:
        """Ask the other gateways to confirm that they enforce the same as this one for `subject`, such as `key/NAME`.
        Returns those that have not confirmed. Waits up to `TIMEOUT`, but not for dead gateways or an unreachable
        registry."""
        request_id = secrets.token_hex(8)

        def missing() -> list[Member]:
            return [
                member
                for name, member in self.members().items()
                if name != self.me
                if name not in self._others or request_id not in self._others[name].confirmed
            ]

        def is_settled() -> bool:
            return not self._is_readable or not any(member.alive for member in missing())

        with suppress(TimeoutError, NodegateError):
            async with asyncio.timeout(TIMEOUT):
                if is_settled() or (rule := await self.enforced(subject)) is None:
                    return missing()
                self._own.requests[request_id] = Request(subject=subject, rule=rule)
                self._wake.set()
                try:
                    async with self._listed:
                        await self._listed.wait_for(is_settled)
                finally:
                    del self._own.requests[request_id]
        return missing()

    async def _follow(self) -> None:
        index = 0
        while True:
            try:
                listing = await self.keys.below(PREFIX, index=index, wait=WATCH_TIMEOUT)
            except NodegateError:  # other tasks already report an unreadable registry
                self._is_readable = False
                index = 0
            else:
                self._is_readable = True
                index = listing.index if listing.index >= index else 0
                self._receive({key: entry.value for key, entry in listing.entries.items()})
            async with self._listed:
                self._listed.notify_all()
            if not self._is_readable:
                await asyncio.sleep(RETRY_INTERVAL)

    def _receive(self, values: Mapping[str, bytes]) -> None:
        others = {}
        for key, value in values.items():
            with suppress(ValidationError):  # an invalid record confirms nothing
                others[unquote(key.removeprefix(PREFIX))] = Record.model_validate_json(value)
        others.pop(self.me, None)
        if others != self._others:
            self._others = others
            self._check_until = asyncio.get_running_loop().time() + TIMEOUT
            self._wake.set()

    async def _publish_forever(self) -> None:
        while True:
            self._wake.clear()
            is_waiting = (
                await self._check_requests() and asyncio.get_running_loop().time() < self._check_until
            )
            try:
                await self._publish()
            except NodegateError:
                await asyncio.sleep(RETRY_INTERVAL)
                continue
            timeout = CHECK_INTERVAL if is_waiting else None
            await wait_at_most(timeout, self._wake.wait())

    async def _check_requests(self) -> bool:
        """Confirm each request of another gateway whose change this gateway already enforces. Returns True if any
        request remains unconfirmed."""
        requests = {key: each for record in self._others.values() for key, each in record.requests.items()}
        self._own.confirmed &= requests.keys()
        for request_id in requests.keys() - self._own.confirmed:
            with suppress(NodegateError):
                rule = await self.enforced(requests[request_id].subject)
                if rule is None or rule.satisfies(requests[request_id].rule):
                    self._own.confirmed.add(request_id)
        return len(self._own.confirmed) < len(requests)

    async def _publish(self) -> None:
        """Write this gateway's record if it has a new request or confirmation. Removals alone cause no write."""
        record = self._own.model_copy(deep=True)
        has_new_request = not record.requests.keys() <= self._written.requests.keys()
        if has_new_request or not record.confirmed <= self._written.confirmed:
            await self.keys.put(_key_of(self.me), record.model_dump_json().encode())
            self._written = record
        if has_new_request:
            for forgotten in self._others.keys() - self.members().keys():
                with suppress(NotFound):
                    await self.keys.delete(_key_of(forgotten))


def _key_of(gateway: str) -> str:
    return PREFIX + quote(gateway, safe="")
