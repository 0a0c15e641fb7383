"""Decides which registrations are displaced by an owner who has proven control of an address. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from nodegate.base.net.addresses import is_address, url_host_port, url_path
from nodegate.web.portal.records import Registration


def displaced(claim: Registration, others: Sequence[Registration], *, per_address: int) -> list[Registration]:
    """Return the registrations among `others` that must end when `claim` is confirmed, because its owner has proven
    control of their address with `nodegate join`.

    Of the registrations that this proof covers, those on the same port always end. Those on other ports end only as far
    as needed to stay within the limit of `per_address` nodes.
    """
    if claim.grant is None:
        return []
    weaker = [other for other in others if other.id != claim.id and _outranks(claim, other)]
    same = [other for other in weaker if _port(other) == _port(claim)]
    staying = sum(other.counted_as == claim.counted_as and other not in same for other in others)
    excess = max(0, staying + 1 - per_address)
    return same + [other for other in weaker if other not in same][:excess]


def _outranks(claim: Registration, other: Registration) -> bool:
    if other.url == claim.url:
        # For the same URL, the newer registration wins: it shows who controls that URL now.
        return True
    if other.address != claim.address:
        return False
    if other.mailbox == claim.mailbox:
        return other.pool == claim.pool
    # A shared proxy can serve several owners by host name or path. So controlling one URL proves control of the other
    # only if the claimed URL has no path, and the two do not use different host names.
    hosts = {url_host_port(each.url)[0] for each in (claim, other)}
    has_host = not url_path(claim.url) and (len(hosts) == 1 or any(map(is_address, hosts)))
    return has_host and other.grant is None


def _port(registration: Registration) -> int:
    return url_host_port(registration.url)[1]
