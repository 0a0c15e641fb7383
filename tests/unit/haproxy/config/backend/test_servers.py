from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.errors import Malformed, Unsafe
from nodegate.haproxy.config.backend.servers import (
    CaBundle,
    Transport,
    address_of,
    format_traits,
    parse_traits,
    server_line,
    server_options,
)
from support.daemon.planning import a_server

PRIVATE = Transport(ca_bundle=CaBundle(file="/own.pem", private=True))
PUBLIC = Transport(ca_bundle=CaBundle(file="/etc/ca.pem", private=False))


def test_a_plain_server_is_checked_and_watched() -> None:
    assert " ".join(server_line(a_server(maxconn=5), Transport())) == (
        "n 192.0.2.1:14265 weight 100 maxconn 5 check inter 30s fastinter 1s downinter 1s rise 1 fall 2 "
        "observe layer4 error-limit 1 on-error mark-down cookie plain"
    )


def test_an_ipv6_address_is_written_in_brackets() -> None:
    assert address_of(a_server(address="2001:db8::1", port=1)) == "[2001:db8::1]:1"


@pytest.mark.parametrize("address", ["node.example", "unix@/x", "", "192.0.2.1 disabled", "a\nb", "$HOME"])
def test_only_ip_addresses_are_taken(address: str) -> None:
    with pytest.raises(Unsafe, match="not an IP address"):
        address_of(a_server(address=address))


@pytest.mark.parametrize("name", ["", "a b", "a;b", "a/b"])
def test_odd_names_are_refused(name: str) -> None:
    with pytest.raises(Unsafe):
        server_line(a_server(name=name), Transport())


def test_a_name_is_verified_against_the_ca_bundle_and_sent_as_sni() -> None:
    options = " ".join(server_options(a_server(tls=True, sni="n.example"), PUBLIC))
    assert "ssl verify required ca-file /etc/ca.pem sni str(n.example) check-sni n.example" in options


def test_verification_is_left_out_only_when_the_node_says_so() -> None:
    options = server_options(a_server(tls=True, verify=False), Transport())
    assert options[options.index("verify") + 1] == "none"


def test_an_address_is_enough_for_a_private_ca_but_not_for_a_public_one() -> None:
    assert "required" in server_options(a_server(tls=True), PRIVATE)
    with pytest.raises(Unsafe, match="has an IP address"):
        server_options(a_server(tls=True), PUBLIC)
    with pytest.raises(Unsafe, match="no CA bundle"):
        server_options(a_server(tls=True, sni="n.example"), Transport())


def test_http_2_is_spoken_at_once_in_clear_and_agreed_on_over_tls() -> None:
    assert "proto h2" in " ".join(server_options(a_server(), Transport(http2=True)))
    assert "alpn h2" in " ".join(server_options(a_server(tls=True, verify=False), Transport(http2=True)))


@pytest.mark.parametrize("sni", ["a b", "x)", "-", "a,b", ""])
def test_a_server_name_cannot_leave_its_expression(sni: str) -> None:
    with pytest.raises(Unsafe, match="not a host name"):
        server_options(a_server(tls=True, sni=sni), PRIVATE)


@given(
    st.booleans(),
    st.booleans(),
    st.one_of(st.none(), st.from_regex(r"[a-z0-9]([a-z0-9.-]{0,20}[a-z0-9])?", fullmatch=True)),
)
def test_traits_come_back_from_haproxy(tls: bool, verify: bool, sni: str | None) -> None:
    server = a_server(tls=tls, verify=verify, sni=sni)
    known = (True, verify, sni) if tls else (False, True, None)
    assert parse_traits(format_traits(server)) == (*known, None)
    assert parse_traits(format_traits(replace(server, host="n.example:1"))) == (*known, server.name)


@pytest.mark.parametrize("word", ["", "cookie1", "verify/", "verify//", "plain/a/b/c", "plainer"])
def test_a_cookie_that_is_not_ours_is_malformed(word: str) -> None:
    with pytest.raises(Malformed):
        parse_traits(word)
