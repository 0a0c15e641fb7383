"""Which registrations give way to an owner who has proven control of an address. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from nodegate.common.addresses import is_address, url_host_port, url_path
from nodegate.web.portal.records import Registration


def displaced(claim: Registration, others: Sequence[Registration], *, per_address: int) -> list[Registration]:
    """Those of the open registrations `others` that end when `claim` is confirmed: any for the same endpoint, and as
    many at the same address as the limit requires."""
    if claim.grant is None:
        return []
    weaker = [other for other in others if other.id != claim.id and _outranks(claim, other)]
    same = [other for other in weaker if _port(other) == _port(claim)]
    staying = sum(other.counted_as == claim.counted_as and other not in same for other in others)
    excess = max(0, staying + 1 - per_address)
    return same + [other for other in weaker if other not in same][:excess]


def _outranks(claim: Registration, other: Registration) -> bool:
    if other.url == claim.url:
        return True  # of two proofs, the later one shows who has the address now
    if other.address != claim.address:
        return False
    if other.mailbox == claim.mailbox:
        return other.pool == claim.pool
    # Behind a shared proxy, a name or a path proves nothing about its neighbours.
    hosts = {url_host_port(each.url)[0] for each in (claim, other)}
    has_host = not url_path(claim.url) and (len(hosts) == 1 or any(map(is_address, hosts)))
    return has_host and other.grant is None


def _port(registration: Registration) -> int:
    return url_host_port(registration.url)[1]
