"""Listen addresses on machines that lack an address family."""

from __future__ import annotations

import pytest

from nodegate.base.net.families import Families
from nodegate.settings.listeners import fit_listeners
from nodegate.settings.sections import Settings

NO_IPV6 = Families(has_ipv6_loopback=False)
IPV6_ONLY = Families(is_ipv6_only=True)
NO_IPV4_LOOPBACK = Families(has_ipv4_loopback=False, is_ipv6_only=True)


@pytest.mark.parametrize(
    ("families", "given", "bound"),
    [
        (Families(), "[::]:80", "[::]:80"),
        (NO_IPV6, "[::]:80", "*:80"),
        (NO_IPV6, "[::1]:80", "[::1]:80"),
        (IPV6_ONLY, "*:80", "*:80"),
        (IPV6_ONLY, "127.0.0.1:80", "127.0.0.1:80"),
        (NO_IPV4_LOOPBACK, "127.0.0.1:80", "[::1]:80"),
        (Families(has_ipv4_loopback=False, has_ipv6_loopback=False), "[::]:80", "[::]:80"),
    ],
)
def test_an_address_changes_only_if_its_family_is_missing(families: Families, given: str, bound: str) -> None:
    assert families.fitted(given) == bound


def test_the_same_listener_is_not_bound_twice() -> None:
    settings = Settings.model_validate({"gateway": {"listen": ["*:80", "[::]:80"], "acme": "[::]:80"}})
    gateway = fit_listeners(settings, NO_IPV6).gateway
    assert (gateway.listen, gateway.acme) == (("*:80",), "*:80")


@pytest.mark.parametrize(
    ("families", "address", "ipv6_fallback", "host"),
    [
        (Families(), "10.0.0.7", True, "*"),
        (Families(), "2001:db8::7", True, "[::]"),
        (IPV6_ONLY, None, True, "[::]"),
        (IPV6_ONLY, "2001:db8::7", False, "*"),
    ],
)
def test_the_fallback_opens_ipv6_only_where_ipv4_reaches_nobody(
    families: Families, address: str | None, ipv6_fallback: bool, host: str
) -> None:
    settings = Settings.model_validate(
        {"gateway": {"listen": ["*:80", "0.0.0.0:81"]}, "cluster": {"address": address, "peers": "*:82"}}
    )
    fitted = fit_listeners(settings, families, ipv6_fallback=ipv6_fallback)
    assert fitted.gateway.listen == (f"{host}:80", "0.0.0.0:81")
    assert (fitted.cluster.peers, fitted.gateway.admin) == (f"{host}:82", "127.0.0.1:9780")
