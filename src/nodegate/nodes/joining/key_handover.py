"""Sends a rotated API key's new secret to the community pool that this gateway has joined with that key. The command
line and the admin API share these functions, which block."""

from __future__ import annotations

import time
from typing import NamedTuple

from nodegate.base.text.formats import span
from nodegate.errors import NodegateError
from nodegate.nodes.joining.pool_page import PoolPage
from nodegate.views.models import MembershipRow

HANDOVER_GRACE = 60.0
"""The default number of seconds for which a rotated API key's old secret stays valid, so that the new secret can reach
all gateways of the community pool."""
ATTEMPTS = 3
RETRY_DELAY = 1.0
PAGE_TIMEOUT = 10.0


class Readiness(NamedTuple):
    """Whether a community pool that this gateway has joined can accept the new secret of a rotated API key.

    If the pool has ended this gateway's registration, it needs no secret: `takes_secret` is False, but `obstacle` is
    empty.
    """

    takes_secret: bool = False
    obstacle: str = ""
    """A message for the operator on why rotating the API key would take the node out of the community pool; empty if it
    would not."""


def ask_pool(membership: MembershipRow) -> Readiness:
    """Ask the community pool that this gateway has joined whether it can accept a new secret for its API key."""
    try:
        member = PoolPage(membership.page, PAGE_TIMEOUT).member(membership.key)
    except NodegateError as error:
        return Readiness(
            obstacle=f"The pool cannot take a new secret: {error}. Your node would be out of the pool until you run "
            f"{_join_command(membership)}, which restarts its probation."
        )
    return Readiness(takes_secret=member.is_open)


def hand_over(membership: MembershipRow, secret: str, grace: float) -> str:
    """Send a rotated API key's new `secret` to the community pool. Returns "" on success, or else a message for the
    operator. `grace`, the seconds for which the old secret stays valid, is only quoted in that message."""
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
