"""Ports and labels of containers and pods."""

from __future__ import annotations

import pytest

from nodegate.nodes.sources.workload import Port, checked_port, choose_port, make_node_id, node_at
from nodegate.settings.registry import SourceSettings

GETH = [Port(8545, "http-rpc"), Port(8546, "ws-rpc"), Port(8551, "auth-rpc"), Port(6060, "metrics")]
KOTAL = [Port(8545, "rpc"), Port(8551, "engine"), Port(8546, "ws")]
ENGINE = [Port(8551, "auth-rpc")]


@pytest.mark.parametrize(
    ("ports", "wanted", "kind", "port"),
    [
        (GETH, "", None, 8545),
        (KOTAL, "", "evm", 8545),
        (GETH, "ws-rpc", "evm", 8546),
        (GETH, "9999", "evm", 9999),  # a container may listen where it does not say so
        ([Port(8545), Port(8546), Port(30303)], "", None, 8545),  # what the image of geth exposes
        ([Port(9000), Port(9184)], "", "rebased", 9000),
        ([Port(80)], "", "http", 80),
        *(
            ([Port(3500, "http-api"), Port(4000, "rpc")], "", kind, 3500) for kind in ("beacon", None)
        ),  # Prysm
        ([Port(5052, "http-api"), Port(8545, "rpc")], "", "evm", 8545),
        ([Port(8551)], "8551", "evm", 8551),  # Kaia serves clients there
    ],
)
def test_the_port_for_clients_is_found(ports: list[Port], wanted: str, kind: str | None, port: int) -> None:
    assert choose_port(ports, wanted, kind) == port


@pytest.mark.parametrize(
    ("ports", "wanted", "sentence"),
    [
        (GETH, "8551", "its port 8551 is the Engine API, which is never served: set the port for clients"),
        (GETH, "htp", "it has no port 'htp'; it has auth-rpc (8551), http-rpc (8545), metrics (6060), ws-rpc (8546)"),
        (ENGINE, "", "cannot determine the port for clients: set `port`, or the label nodegate.port; it has auth-rpc (8551)"),
        ([], "", "cannot determine the port for clients: set `port`, or the label nodegate.port; it names none"),
    ],
)  # fmt: skip
def test_a_port_that_is_not_found_is_explained(ports: list[Port], wanted: str, sentence: str) -> None:
    with pytest.raises(ValueError, match=r".") as raised:
        choose_port(ports, wanted, "evm")
    assert str(raised.value) == sentence


@pytest.mark.parametrize("port", ["auth-rpc", "engine", True])
def test_the_engine_api_port_is_refused(port: str | bool) -> None:
    with pytest.raises(ValueError, match="write the port for clients"):
        checked_port(SourceSettings(url="kubernetes://x", port=port))


def test_labels_say_what_the_node_is_and_before_the_settings_where_it_listens() -> None:
    labels = {"pool": "p", "tier": "2", "port": "ws-rpc", "path": "/rpc"}
    node = node_at("a", "fd00::1", GETH, labels, port="http-rpc", kind="evm")
    assert node == {"id": "a-8546", "url": "http://[fd00::1]:8546/rpc", "pool": "p", "tier": "2"}


def test_a_label_that_means_nothing_is_a_fault_and_no_label_has_a_key() -> None:
    for label in ("wieght", "key", "url"):
        node = node_at("a", "10.0.0.1", GETH, {label: "x"}, port="", kind="evm")
        assert str(node["fault"]).startswith(f"the label nodegate.{label} is not one of nodegate.kind")


def test_a_long_name_is_cut_and_stays_the_only_one_of_its_kind() -> None:
    first, second = (make_node_id("x" * 70 + end, 8545) for end in "ab")
    assert (len(first), first != second, first[-5:]) == (63, True, "-8545")


def test_an_id_of_63_characters_is_not_cut() -> None:
    assert make_node_id("x" * 58, 8545) == f"{'x' * 58}-8545"
    assert make_node_id("x" * 59, 8545) != f"{'x' * 59}-8545"
    assert len(make_node_id("x" * 59, 8545)) == 63
