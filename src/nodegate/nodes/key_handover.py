"""Sends a rotated API key's new secret to the community pool that this gateway has joined with that key. The command
line and the admin API share these functions, which block."""

from __future__ import annotations

import time
from typing import NamedTuple

from nodegate.common.errors import NodegateError
from nodegate.core.views.formats import span
from nodegate.core.views.models import MembershipRow
from nodegate.nodes.pool_page import PoolPage

HANDOVER_GRACE = 60.0
"""Seconds for which the old secret works by default, while the new one reaches all of the pool's gateways."""
ATTEMPTS = 3
RETRY_DELAY = 1.0
PAGE_TIMEOUT = 10.0


class Readiness(NamedTuple):
    """Whether a community pool can accept a new secret. A pool that has ended the node's registration needs none, and
    so has no `obstacle` to a rotation."""

    takes_secret: bool = False
    obstacle: str = ""
    """Why a rotation would take the node out of the pool, for the operator."""


def ask_pool(membership: MembershipRow) -> Readiness:
    """Find out whether the pool can take a new secret."""
    try:
        member = PoolPage(membership.page, PAGE_TIMEOUT).member(membership.key)
    except NodegateError as error:
        reason = str(error)
    else:
        if member.takes_secret or not member.is_open:
            return Readiness(takes_secret=member.is_open)
        reason = "it runs an older release"
    return Readiness(
        obstacle=f"The pool cannot take a new secret: {reason}. Your node would be out of the pool until you run "
        f"{_join_command(membership)}, which restarts its probation."
    )


def hand_over(membership: MembershipRow, secret: str, grace: float) -> str:
    """Send the pool the secret. Returns a message for the operator if the pool has not taken it, or ""."""
    page = PoolPage(membership.page, PAGE_TIMEOUT)
    for attempt in range(ATTEMPTS):
        time.sleep(attempt * RETRY_DELAY)
        try:
            problem = page.refresh(membership.key, {"secret": secret}).problem
        except NodegateError as error:
            problem = str(error)
        if not problem:
            return ""
    return (
        f"the key is rotated, but the pool has not taken the new secret: {problem}. Your node drops out in "
        f"{span(grace)}; rotate the key again, or run {_join_command(membership)}"
    )


def _join_command(membership: MembershipRow) -> str:
    return f"`nodegate join {membership.page} --email ADDRESS`"
