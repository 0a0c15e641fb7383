"""The steps of `nodegate setup` that concern a community's pool."""

from __future__ import annotations

from contextlib import suppress

from nodegate.cli.join import join, leave
from nodegate.cli.shared.options import DaemonOptions
from nodegate.cli.shared.output import note
from nodegate.errors import NodegateError, NotFound
from nodegate.host.setup.answers import Answers
from nodegate.nodes.joining.messages import key_name_prefix
from nodegate.nodes.joining.pool_page import PoolPage
from nodegate.settings.checks import checked_url
from nodegate.views.models import MembershipRow


def leave_former(before: Answers, gateway: DaemonOptions) -> None:
    # The gateway may never have joined the pool that the stored answers name.
    with suppress(NotFound):
        leave(before.pool, options=gateway)


def join_chosen(before: Answers, answers: Answers, url: str, gateway: DaemonOptions) -> str | None:
    """Join the community pool at `answers.pool`, unless the gateway is already registered there with the same address
    and email. Returns None on success, and otherwise a message for the user."""
    assert answers.pool is not None
    assert answers.email is not None
    own = [each for each in gateway.client().status().memberships if _is_at(each, answers.pool)]
    if any(_is_current(each, before, answers, url) for each in own):
        note(f"The gateway is a member of {answers.pool}")
        return None
    try:
        join(answers.pool, answers.email, url=url if answers.domain else None, options=gateway)
    except NodegateError as error:
        return f"Your node is public at {url}, but has not joined the pool with that address: {error}"
    return None


def note_others(answers: Answers, gateway: DaemonOptions) -> None:
    """Name the pools that the gateway has joined by other means, which this command leaves alone."""
    memberships = gateway.client().status().memberships
    for page in sorted({each.page for each in memberships if not _is_at(each, answers.pool)}):
        note(f"The gateway is also a member of {page}. To leave it: sudo nodegate leave {page}")


def _is_current(membership: MembershipRow, before: Answers, answers: Answers, url: str) -> bool:
    if answers.domain is not None:
        prefix = key_name_prefix(membership.page, checked_url(url), answers.email or "")
        if not membership.key.startswith(prefix):
            return False
    elif (before.domain, before.email) != (None, answers.email):
        return False
    # Join again if the pool's checks fail. Without a domain, that is also the only sign that the IP address has changed.
    with suppress(NodegateError):
        return PoolPage(membership.page).member(membership.key).is_working
    return True


def _is_at(membership: MembershipRow, page: str | None) -> bool:
    return page is not None and membership.page.rstrip("/") == page.rstrip("/")
