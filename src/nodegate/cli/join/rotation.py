"""Rotates the key of a pool that this gateway has joined, and gives the pool the new secret."""

from __future__ import annotations

import time

from nodegate.cli.common import output
from nodegate.cli.common.client import AdminClient
from nodegate.cli.common.pool_page import PoolPage
from nodegate.common.errors import NodegateError, Unavailable, Unsafe
from nodegate.core.views.api_keys import IssuedKey
from nodegate.core.views.formats import span
from nodegate.core.views.models import MembershipRow

HANDOVER_GRACE = 60.0
"""Seconds for which the old secret works by default, while the new one reaches all of the pool's gateways."""
ATTEMPTS = 3
RETRY_DELAY = 1.0
PAGE_TIMEOUT = 10.0


def rotate_pool_key(daemon: AdminClient, membership: MembershipRow, grace: float, *, yes: bool) -> IssuedKey:
    """Raises Unsafe, before any change, if the pool cannot take the secret and the user does not confirm. Raises
    Unavailable if the pool then fails to take it."""
    page = PoolPage(membership.page, PAGE_TIMEOUT)
    rejoin = f"`nodegate join {page.url} --email ADDRESS`"
    try:
        member = page.member(membership.key)
        is_registered = member.is_open
        obstacle = "" if member.takes_secret or not is_registered else "it runs an older release"
    except NodegateError as error:
        is_registered = True
        obstacle = str(error)
    if obstacle:
        output.note(f"The pool cannot take a new secret: {obstacle}")
        output.note(
            f"Your node would be out of the pool until you run {rejoin}, which restarts its probation."
        )
        if not yes and not output.is_interactive():
            raise Unsafe("nothing is changed; add --yes to rotate the key nonetheless")
        if not yes:
            output.confirm()
    hands_over = is_registered and not obstacle
    if hands_over:
        grace = grace or HANDOVER_GRACE
    rotation = {"grace_seconds": grace, "force": True}
    issued = daemon.call(IssuedKey, "POST", "keys", membership.key, "rotate", document=rotation)
    if hands_over:
        if problem := _hand_over(page, membership.key, issued.secret):
            raise Unavailable(
                f"the key is rotated, but the pool has not taken the new secret: {problem}. Your node drops out in "
                f"{span(grace)}; run this command again, or {rejoin}"
            )
        output.note(f"{page.url} has the new secret. The old one works for another {span(grace)}.")
    return issued


def _hand_over(page: PoolPage, key: str, secret: str) -> str:
    """Returns why the pool has not taken the secret, or ""."""
    problem = ""
    for attempt in range(ATTEMPTS):
        time.sleep(attempt * RETRY_DELAY)
        try:
            problem = page.refresh(key, {"secret": secret}).problem
        except NodegateError as error:
            problem = str(error)
        if not problem:
            break
    return problem
