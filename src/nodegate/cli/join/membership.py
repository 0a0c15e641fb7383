"""Starts, changes and ends this gateway's membership in somebody else's pool.

That pool gets an API key for this gateway. No failure may leave the key valid while the gateway is not registered
there.
"""

from __future__ import annotations

import secrets
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from nodegate.base.text.formats import iso, span
from nodegate.cli.shared.client import AdminClient
from nodegate.cli.shared.output import note
from nodegate.errors import NodegateError, NotFound, Refused, Unavailable
from nodegate.keys.views.keys import IssuedKey
from nodegate.model import Instant
from nodegate.nodes.joining.messages import MAX_EARLIER_KEYS, Member, PoolKeys, key_name_prefix, rate_limits
from nodegate.nodes.joining.pool_page import PoolPage
from nodegate.views.models import PoolRow

POLL_INTERVAL = 1.0
FIRST_CHECK_TIMEOUT = 60.0
EXPIRY_MARGIN = 120.0
"""Seconds that the API key issued to a remote pool outlives the wait for the user's confirmation. Until it is
confirmed, the key has an expiry time, so that it does not stay valid if the command is killed."""


class NotAccepted(Refused):
    """The remote pool has rejected a registration immediately. The caller may try again with another URL of this
    gateway."""


@dataclass(frozen=True, kw_only=True)
class Application:
    """A request to join the remote pool whose registration page is `page`. It offers this gateway's `pool` at the
    public `url`, for up to `capacity` calls per second."""

    daemon: AdminClient
    page: PoolPage
    pool: PoolRow
    url: str
    email: str
    capacity: int

    @property
    def key_prefix(self) -> str:
        return key_name_prefix(self.page.url, self.url, self.email)

    def resume(self, key: str) -> bool:
        """Keep the existing registration that uses the API key named `key`, and update its capacity. Returns False if
        that registration has ended, or was made with another URL or email address."""
        if not key.startswith(self.key_prefix) or not self.page.member(key).is_open:
            return False
        self.daemon.send("PATCH", "keys", key, document={**rate_limits(self.capacity), "expires_at": None})
        member = self.page.refresh(key)
        # Fail instead of registering again, unless the remote pool's API key is no longer valid. A new registration
        # would restart the node's probation period.
        if member.problem and "key-unknown" not in member.problem:
            raise Unavailable(f"{member.problem}; run this command again to give the pool the capacity")
        return member.is_open and not member.problem

    def submit(self, wait: float) -> str:
        """Register with a new key, wait for the owner's confirmation, and return the key's name."""
        key = self.key_prefix + secrets.token_hex(6)
        settings = {
            "name": key,
            "note": self.page.url,
            "pools": [self.pool.name],
            "expires_at": iso(Instant(time.time() + wait + EXPIRY_MARGIN)),
            **rate_limits(self.capacity),
        }
        # Tell the remote pool which API keys it was issued before, valid ones first. The list is cut to a maximum
        # length, and keys of failed attempts must not push out the valid ones.
        valid = {each.key for each in self.daemon.status().memberships}
        earlier = [
            f"{each.name}:{each.proof}"
            for each in sorted(
                self.daemon.call(PoolKeys, "GET", "pool-keys").keys, key=lambda each: each.name not in valid
            )
            if each.page == self.page.url and self.pool.name in each.pools
        ]
        with self._revoked_on_failure(key):
            secret = self.daemon.call(IssuedKey, "POST", "keys", document=settings).secret
            kind = self.pool.kinds[0]
            form = {"email": self.email, "url": self.url, "kind": kind, "name": key, "secret": secret}
            try:
                self.page.register(form | {"earlier": " ".join(earlier[:MAX_EARLIER_KEYS])})
            except Refused as error:
                raise NotAccepted(str(error)) from error
            note(f"The pool has checked your gateway. Open the link in its mail to {self.email}.")
            note(f"Waiting up to {span(wait)}; Ctrl-C cancels.")
            member = self._poll(key, lambda member: member.state != "unconfirmed", wait)
            if member.state == "unconfirmed":
                raise Unavailable(
                    "no confirmation arrived; check the address and your spam folder, then try again"
                )
            if not member.is_open:
                raise Refused(member.text)
            self.daemon.send("PATCH", "keys", key, document={"expires_at": None})
        return key

    def first_check(self, key: str) -> Member:
        """Wait until the remote pool has checked this gateway's health, or reports that its operator must approve the
        registration. Returns the registration's latest state, also after a timeout."""
        pending = {"approved", "joining", "checking"}
        return self._poll(key, lambda member: member.status not in pending, FIRST_CHECK_TIMEOUT)

    def _poll(self, key: str, is_done: Callable[[Member], bool], seconds: float) -> Member:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            with suppress(Unavailable):  # the pool may be restarting
                if is_done(member := self.page.member(key)):
                    return member
            time.sleep(POLL_INTERVAL)
        return self.page.member(key)

    @contextmanager
    def _revoked_on_failure(self, key: str) -> Iterator[None]:
        signals = [
            each for each in (signal.SIGTERM, signal.SIGHUP) if signal.getsignal(each) is signal.SIG_DFL
        ]
        for each in signals:
            signal.signal(each, signal.default_int_handler)
        try:
            yield
        except BaseException:
            try:
                withdraw(self.daemon, self.page, key)
                note("Not joined. The new key is revoked.")
            except NotFound:
                note("Not joined.")
            except NodegateError as error:
                note(f"Not joined. The key {key} expires by itself; it could not be revoked: {error}")
            raise
        finally:
            for each in signals:
                signal.signal(each, signal.SIG_DFL)


def withdraw(daemon: AdminClient, page: PoolPage, key: str) -> str:
    """Leave a remote pool: revoke its API key `key`, and notify it. Returns "" if the pool has ended the registration,
    and otherwise the reason why it has not."""
    daemon.send("DELETE", "keys", key)
    try:
        issued = daemon.call(PoolKeys, "GET", "pool-keys").keys
        forms = ({"proof": each.proof} for each in issued if each.name == key)
        member = page.refresh(key, next(forms, None))
    except NodegateError as error:
        return str(error)
    if member.is_open:
        return member.problem or "one of your gateways still accepts the key"
    return ""
