from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.base.net.addresses import (
    bracketed,
    host_port,
    is_loopback,
    limit_key_of,
    local_host_port,
    split_host_port,
    url_host_port,
    url_path,
    within,
)
from nodegate.errors import Unsafe

HOSTS = (
    st.ip_addresses(v=4).map(str)
    | st.ip_addresses(v=6).map(str)
    | st.from_regex(r"[a-z0-9]([a-z0-9.-]{0,20}[a-z0-9])?", fullmatch=True)
)
PORTS = st.integers(1, 65_535)


@given(HOSTS | st.just("*"), PORTS)
def test_host_and_port_round_trip(host: str, port: int):
    assert split_host_port(host_port(host, port)) == (host, port)


@given(HOSTS, PORTS, st.sampled_from(["http", "https"]))
def test_a_host_and_a_port_come_back_from_their_url(host: str, port: int, scheme: str):
    assert url_host_port(f"{scheme}://{host_port(host, port)}/path") == (host, port)
    assert url_path(f"{scheme}://{host_port(host, port)}/path?query") == "/path"


@given(HOSTS)
def test_a_url_without_a_port_has_that_of_its_scheme(host: str):
    assert url_path(f"http://{bracketed(host)}") == ""
    assert url_host_port(f"http://{bracketed(host)}") == (host, 80)
    assert url_host_port(f"https://{bracketed(host)}") == (host, 443)


@given(HOSTS)
def test_brackets_are_never_doubled(host: str):
    assert bracketed(bracketed(host)) == bracketed(host)


@pytest.mark.parametrize("place", ["", "host", "host:", "host:x", "host:²", "[::1]"])
def test_an_invalid_host_and_port_is_refused(place: str):
    with pytest.raises(Unsafe, match="is not HOST:PORT"):
        split_host_port(place)


@pytest.mark.parametrize(
    ("place", "own"),
    [
        ("*:80", "127.0.0.1:80"),
        ("0.0.0.0:80", "127.0.0.1:80"),
        ("[::]:80", "[::1]:80"),
        ("[2001:db8::1]:80", "[2001:db8::1]:80"),
        ("192.0.2.1:80", "192.0.2.1:80"),
        ("localhost:80", "localhost:80"),
    ],
)
def test_a_wildcard_listener_is_reached_on_the_loopback(place: str, own: str):
    assert local_host_port(place) == own


def test_ipv6_counts_by_its_64_and_ipv4_mapped_to_ipv6_by_its_address() -> None:
    assert limit_key_of("2a00:1450::1") == limit_key_of("2a00:1450::ffff") == "2a00:1450::/64"
    assert limit_key_of("::ffff:8.8.8.8") == limit_key_of("8.8.8.8") == "8.8.8.8"


def test_the_loopback_is_known_by_name_and_by_any_of_its_addresses():
    assert all(map(is_loopback, ("localhost", "127.0.0.1", "127.9.9.9", "::1")))
    assert not any(map(is_loopback, ("192.0.2.1", "localhost.example", "::")))


def test_an_address_is_within_networks_of_its_own_kind():
    assert within("192.0.2.1", ("2001:db8::/32", "192.0.2.0/24"))
    assert not within("192.0.3.1", ("2001:db8::/32", "192.0.2.0/24", "::/0"))
