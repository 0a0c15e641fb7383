"""The `peers` section, and keys that no two gateways share."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.haproxy.config.firewall.sharing import (
    SUFFIX_SEPARATOR,
    PeerGateway,
    Sharing,
    key_suffix,
    localpeer_line,
    own_key,
    sections,
    spent_elsewhere,
    strip_suffix,
    table_words,
)
from nodegate.haproxy.config.language.syntax import Config, split_servers, to_text
from nodegate.haproxy.contract.paths import Paths

NAMES = st.from_regex(r"[A-Za-z0-9][A-Za-z0-9._-]{0,40}", fullmatch=True)
ALONE = Sharing()
TWO = Sharing(
    me="b",
    listen="10.0.0.2:7",
    others=(PeerGateway(name="c", address="10.0.0.3:7"), PeerGateway(name="a", address="10.0.0.1:7")),
)


PATHS = Paths(directory=Path("/s"))


def test_a_standalone_gateway_syncs_only_with_its_successor_and_has_plain_keys() -> None:
    (section,) = sections(ALONE, PATHS)
    assert (section.name, section.lines) == (
        "successor",
        (("bind", "/s/peers.sock", "mode", "600"), ("server", "gateway")),
    )
    assert localpeer_line(ALONE) == ("localpeer", "gateway")
    assert [table_words(ALONE, shared=shared) for shared in (True, False)] == [("peers", "successor")] * 2
    assert own_key("var(txn.account)", ALONE) == "var(txn.account)"
    assert list(spent_elsewhere("x", "y", ALONE)) == []


def test_the_section_does_not_depend_on_the_order_in_which_gateways_were_heard_of() -> None:
    successor, section = sections(TWO, PATHS)
    _, other = sections(Sharing(me="b", listen="10.0.0.2:7", others=TWO.others[::-1]), PATHS)
    assert successor.lines[1:] == (
        ("server", "b"),
        (".if", "version_atleast(3.0)"),
        ("disabled",),
        (".endif",),
    )
    assert section == other
    assert section.lines == (
        ("bind", "10.0.0.2:7"),
        ("server", "b"),
        ("server", "a", "10.0.0.1:7"),
        ("server", "c", "10.0.0.3:7"),
    )
    assert localpeer_line(TWO) == ("localpeer", "b")


def test_a_gateway_is_never_its_own_remote_peer() -> None:
    alone = Sharing(me="a", listen="10.0.0.1:7", others=(PeerGateway(name="a", address="10.0.0.9:7"),))
    _, section = sections(alone, PATHS)
    assert section.lines == (("bind", "10.0.0.1:7"), ("server", "a"))


def test_with_certificates_both_sides_must_show_one() -> None:
    secured = Sharing(me="a", listen="10.0.0.1:7", certificate="c.pem", ca_file="ca.pem")
    _, section = sections(secured, PATHS)
    required = ("ssl", "crt", "c.pem", "ca-file", "ca.pem", "verify", "required")
    assert section.lines[:2] == (("bind", "10.0.0.1:7", *required), ("server", "a", *required))


def test_peers_stay_in_the_file_when_servers_are_taken_out_of_it() -> None:
    text = to_text(Config(peers=sections(TWO, PATHS)))
    kept, servers = split_servers(text)
    assert servers == {}
    assert "    server c 10.0.0.3:7" in kept


def test_each_peers_usage_is_added() -> None:
    lines = list(spent_elsewhere("var(txn.account)", "table_gpc_rate(0,t)", TWO, "{", "x", "}"))
    assert [line[2] for line in lines] == [
        f"var(txn.account),concat({key_suffix(name)}),table_gpc_rate(0,t),add(txn.spent)"
        for name in ("c", "a")
    ]
    assert all(line[3:] == ("if", "{", "x", "}") for line in lines)


def test_with_bans_only_keys_are_plain_and_nothing_is_added() -> None:
    bans = Sharing(me="b", listen="10.0.0.2:7", others=TWO.others, limits=False)
    assert (bans.peer_suffixes, bans.own_suffix) == ((), "")
    assert table_words(bans, shared=True) == ("peers", "gateways")
    assert table_words(bans, shared=False) == ("peers", "successor")


@given(
    name=NAMES,
    account=st.text(st.characters(min_codepoint=33, max_codepoint=126, exclude_characters=SUFFIX_SEPARATOR)),
)
@settings(max_examples=100)
def test_a_mark_can_be_taken_off_again(name: str, account: str) -> None:
    assert strip_suffix(account + key_suffix(name)) == account


@pytest.mark.parametrize("other", ["gw-2", "gw-1.", "GW-1"])
def test_names_that_are_alike_have_different_marks(other: str) -> None:
    assert key_suffix("gw-1") != key_suffix(other)
