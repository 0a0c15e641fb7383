"""Decides which registrations are displaced by an owner who has proven control of an address. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from nodegate.common.addresses import is_address, url_host_port, url_path
from nodegate.web.portal.records import Registration


def displaced(claim: Registration, others: Sequence[Registration], *, per_address: int) -> list[Registration]:
    """The open registrations among `others` that end when `claim` is confirmed: those that it outranks at the same
    endpoint, and as many more at the same address as the limit `per_address` requires."""
    if claim.grant is None:
        return []
    weaker = [other for other in others if other.id != claim.id and _outranks(claim, other)]
    same = [other for other in weaker if _port(other) == _port(claim)]
    staying = sum(other.counted_as == claim.counted_as and other not in same for other in others)
    excess = max(0, staying + 1 - per_address)
    return same + [other for other in weaker if other not in same][:excess]


def _outranks(claim: Registration, other: Registration) -> bool:
    if other.url == claim.url:
        return True  # the newer claim shows who controls the URL now
    if other.address != claim.address:
        return False
    if other.mailbox == claim.mailbox:
        return other.pool == claim.pool
    # A shared proxy can serve several owners by name or path, so control of one URL says nothing about the others.
    hosts = {url_host_port(each.url)[0] for each in (claim, other)}
    has_host = not url_path(claim.url) and (len(hosts) == 1 or any(map(is_address, hosts)))
    return has_host and other.grant is None


def _port(registration: Registration) -> int:
    return url_host_port(registration.url)[1]
