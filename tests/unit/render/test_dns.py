"""gdnsd's files: what is refused, and in which words. tests/scenarios/cluster/test_nearest_gateway.py has gdnsd itself."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any

import pytest

from nodegate.errors import BadDocument
from nodegate.render.dns import NearestGateway, Site, parse_site, render_dns

FRANKFURT = "frankfurt=192.0.2.11,2001:db8::11@50.1,8.7"
WANTED = NearestGateway(
    host="api.example.org",
    nameservers=["ns1.example.org"],
    database="/var/lib/GeoIP/GeoLite2-City.mmdb",
    sites=[parse_site(FRANKFURT), parse_site("virginia=198.51.100.11@39.0,-77.5")],
)


@pytest.mark.parametrize("text", [FRANKFURT, " frankfurt=192.0.2.11, 2001:db8::11@ 50.1 / 8.7 "])
def test_a_gateway_is_read_as_people_type_it(text: str) -> None:
    site = parse_site(text)
    assert (site.name, [str(address) for address in site.addresses]) == (
        "frankfurt",
        ["192.0.2.11", "2001:db8::11"],
    )
    assert site.location == (50.1, 8.7)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("192.0.2.11", "write it as NAME=ADDRESS@LATITUDE,LONGITUDE"),
        ("a b=192.0.2.11", "write it as"),
        (
            "eu=gateway.example.org@50,8",
            "'gateway.example.org' does not appear to be an IPv4 or IPv6 address",
        ),
        (
            "eu=192.0.2.11@Frankfurt",
            "'Frankfurt' is not a location; latitude and longitude look like 50.1,8.7",
        ),
        ("eu=192.0.2.11@91,8", "'91,8' is not a location"),
    ],
)
def test_an_invalid_gateway_is_refused(text: str, words: str) -> None:
    with pytest.raises(ValueError, match=re.escape(words)):
        parse_site(text)


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        (
            {"sites": [parse_site("eu=192.0.2.11")]},
            "--gateway: 'eu' has no location: add its latitude and longitude, such as eu=192.0.2.11@50.1,8.7",
        ),
        ({"sites": [parse_site(FRANKFURT)] * 2}, "--gateway: 'frankfurt' is there 2 times"),
        ({"sites": []}, "--gateway: name each gateway"),
        (
            {"database": None},
            "--database: name a GeoIP2 database with cities, or locate clients with --network",
        ),
        ({"database": 'a"b'}, "--database: 'a\"b': gdnsd takes no quotes"),
        ({"networks": {"10.1.2.3/8": "frankfurt"}}, "--network: 10.1.2.3/8 has host bits set"),
        ({"networks": {"10.0.0.0/8": "tokyo"}}, "there is no gateway 'tokyo'; there are frankfurt, virginia"),
        ({"host": "api"}, "--host: 'api' is not a host name"),
        ({"nameservers": []}, "--nameserver: name the hosts on which gdnsd runs"),
        ({"nameservers": ["ns1.api.example.org"]}, "lies below api.example.org, so nobody could find it"),
        ({"listen": ["eth0"]}, "--listen: 'eth0' is not an IP address"),
    ],
)
def test_an_unworkable_configuration_is_refused(changes: dict[str, Any], words: str) -> None:
    with pytest.raises(BadDocument) as refusal:
        render_dns(replace(WANTED, **changes))
    assert words in str(refusal.value)


@pytest.mark.parametrize(
    "address", ["192.0.2.53", "192.0.2.53:53", "::1", "2001:db8::53", "[::1]:53", "[2001:db8::53]:5353"]
)
def test_the_name_server_listens_on_any_address(address: str) -> None:
    config, _ = render_dns(replace(WANTED, listen=[address]))
    assert f'listen => [ "{address}" ]' in config.text


def test_a_gateway_needs_no_location_if_networks_are_configured() -> None:
    sites = [Site(name="eu", addresses=parse_site("eu=192.0.2.11").addresses)]
    config, _ = render_dns(replace(WANTED, sites=sites, database=None, networks={"10.0.0.0/8": "eu"}))
    assert '"10.0.0.0/8" => [ eu ]' in config.text
