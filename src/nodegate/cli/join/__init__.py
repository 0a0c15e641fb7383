"""`nodegate join` and `leave`: serve in somebody else's pool."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Annotated

from typer import Argument, Option

from nodegate.base.net.addresses import is_ipv6, url_host_port
from nodegate.cli.join.choices import matching_pool, public_url
from nodegate.cli.join.membership import Application, NotAccepted, withdraw
from nodegate.cli.shared.options import DaemonOptions, errors_at, parse_span, pools
from nodegate.cli.shared.output import note
from nodegate.errors import BadDocument, NotFound, Unavailable
from nodegate.nodes.joining.messages import DEFAULT_CAPACITY, MAX_CAPACITY, MIN_CAPACITY, Offer
from nodegate.nodes.joining.pool_page import PoolPage
from nodegate.settings.checks import checked_url
from nodegate.settings.mail import checked_mailbox
from nodegate.views.state_index import state_index_advice

IPV4_TIMEOUT = 5.0
"""The timeout, in seconds, for asking a remote pool over IPv4 which address it sees for this machine. It is short,
because the pool has already responded over IPv6."""

LocalPool = Annotated[
    str | None,
    Option("--pool", metavar="NAME", autocompletion=pools, help="Pool of this gateway, if it has several."),
]


def join(
    page: Annotated[str, Argument(metavar="URL", help="The pool's registration page.")],
    email: Annotated[
        str,
        Option(
            metavar="ADDRESS", help="Your email address, for the confirmation and for notices of outages."
        ),
    ],
    capacity: Annotated[
        int | None,
        Option(
            metavar="CALLS",
            min=MIN_CAPACITY,
            max=MAX_CAPACITY,
            help=f"Calls per second that the pool may send (default: as before, or {DEFAULT_CAPACITY}).",
        ),
    ] = None,
    url: Annotated[
        str | None,
        Option("--url", metavar="URL", help="Public URL of this gateway (default: its IP address and port)."),
    ] = None,
    pool: LocalPool = None,
    wait: Annotated[str, Option(metavar="DURATION", help="How long to wait for your confirmation.")] = "30m",
    *,
    options: DaemonOptions,
) -> None:
    """Let this gateway serve in a community's pool.

    The pool gets an API key for what your policy allows, checks your gateway, and mails you a link. The command waits
    until you have confirmed it; if it fails before that, the key is revoked. Run it again to change the capacity,
    or from a new address to replace the earlier registration.
    """
    remote = PoolPage(_checked("URL", _page_url, page))
    email = _checked("--email", checked_mailbox, email)
    url = url and _checked("--url", checked_url, url)
    seconds = parse_span(wait, "--wait")
    daemon = options.client()
    status = daemon.status()
    offer = remote.offer()
    # The typed URL must equal the URL that the registration page states for itself. The API key that is issued
    # below is bound to that URL, which keeps one pool from using the key to register this gateway with another.
    if offer.page != remote.url:
        raise BadDocument.at(
            "URL", f"this page's address is {offer.page}; use that if it is the pool you mean"
        )
    local = matching_pool(offer, status.pools, pool)
    if not local.up + local.degraded:
        raise Unavailable(f"the pool {local.name} has no healthy node yet; `nodegate nodes list` says why")
    for node in daemon.nodes(pool=local.name).nodes:
        if advice := state_index_advice(node.has_state_index, node.features):
            note(f"{node.id}: {' '.join(advice)}")
    earlier = [each for each in status.memberships if each.page == remote.url and local.name in each.pools]
    capacity = capacity or next((each.capacity for each in earlier), DEFAULT_CAPACITY)
    urls = [url] if url else _own_urls(status.endpoints.get(local.name, ""), remote, offer)
    applications = [
        Application(daemon=daemon, page=remote, pool=local, url=each, email=email, capacity=capacity)
        for each in urls
    ]
    keys = [each.key for each in earlier]
    application, key = _apply(applications, keys, offer.title, seconds)
    kept = key in keys
    for each in earlier:
        if each.key != key and (problem := withdraw(daemon, remote, each.key)):
            note(f"The pool still lists your earlier registration: {problem}")
            note(_how_to_remove(remote.url))
    note(f"{'Already a member of' if kept else 'Joined'} {remote.url}.")
    member = application.first_check(key)
    if not member.is_working:
        raise Unavailable(member.text)
    note(member.text)


def leave(
    page: Annotated[
        str | None,
        Argument(metavar="[URL]", help="The pool's registration page, if you have joined several."),
    ] = None,
    pool: LocalPool = None,
    *,
    options: DaemonOptions,
) -> None:
    """Leave a community's pool, and revoke its API key.

    The pool loses its access at once, even if it cannot be reached.
    """
    if page is not None:
        page = _checked("URL", _page_url, page)
    daemon = options.client()
    memberships = daemon.status().memberships
    chosen = [each for each in memberships if page in {None, each.page} and pool in {None, *each.pools}]
    joined = ", ".join(sorted({each.page for each in memberships}))
    if not chosen:
        raise NotFound(f"there is no such membership; this gateway has joined {joined or 'no pool'}")
    if len({each.page for each in chosen}) > 1:
        raise BadDocument.at("URL", f"name the pool to leave: {joined}")
    for each in chosen:
        problem = withdraw(daemon, PoolPage(each.page), each.key)
        note(f"Left {each.page}. Its key is revoked.")
        if problem:
            note(f"The pool lists your node until it notices that: {problem}")
            note(_how_to_remove(each.page))


def _how_to_remove(page: str) -> str:
    return f"If it stays, remove it on your page; {page}/link sends you a link."


def _apply(
    applications: Sequence[Application], earlier_keys: Sequence[str], title: str, wait: float
) -> tuple[Application, str]:
    """Submit the `applications` (one per URL of this gateway) to the remote pool until it accepts one. Returns that
    application and the name of its API key. Applications that can reuse one of the `earlier_keys` are tried first."""

    def apply(application: Application) -> tuple[Application, str]:
        note(f'Offering {application.url} to "{title}", for up to {application.capacity:,} calls per second.')
        kept = next((key for key in earlier_keys if application.resume(key)), None)
        return application, kept or application.submit(wait)

    *preferred, last = sorted(
        applications, key=lambda each: not any(key.startswith(each.key_prefix) for key in earlier_keys)
    )
    for application in preferred:
        try:
            return apply(application)
        except NotAccepted as error:
            note(str(error))
    return apply(last)


def _own_urls(endpoint: str, page: PoolPage, offer: Offer) -> list[str]:
    """The public URLs to offer to the remote pool: one for each IP version over which this gateway listens and can
    reach the pool. Both versions are offered if possible, because a firewall may block one."""
    host = url_host_port(endpoint)[0]
    seen = [offer.client]
    if offer.client.version == 6 and (host == "::" or not is_ipv6(host)):
        over_ipv4 = replace(page, local_address="0.0.0.0", timeout=IPV4_TIMEOUT)  # noqa: S104 -- a source address
        # This machine or the remote pool may have no IPv4.
        with suppress(Unavailable):
            seen.append(over_ipv4.offer().client)
    if host != "::":
        seen = seen[-1:]
    if host == "*" and seen[0].version == 6:
        note('The pool is reachable only over IPv6, which needs "[::]" in place of "*" in gateway.listen.')
    return [public_url(endpoint, str(each)) for each in seen]


def _page_url(text: str) -> str:
    return checked_url(text if "://" in text else f"https://{text}")


def _checked(option: str, check: Callable[[str], str], text: str) -> str:
    with errors_at(option):
        return check(text.strip())
