"""Which nodes get requests of their own form, and when HAProxy learns of them."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from nodegate.errors import Malformed
from nodegate.model import (
    Change,
    ChangeKind,
    Intent,
    Node,
    Plan,
    Routing,
    Secret,
    Server,
    ServerState,
    Traffic,
)
from nodegate.model.runtime_maps import HOST_ONLY, MASK_KEY, SECRETS, WHOLE_PATH
from nodegate.planner.providers import custom_header_names, rewritten_nodes, with_upstreams
from nodegate.planner.upstream import Hosts, upstream_of
from nodegate.settings.sections import Settings
from support.daemon.planning import a_shape, facts_of

EVM = Traffic(method_key="method", api_path="/v1/chain/evm", socket_path="/v1/chain/evm/ws")
KEY = Secret(value="s3cr/t")


def a_node(node_id: str = "n", url: str = "https://eth.example.org/v3/{key}", **fields: Any) -> Node:
    known: dict[str, Any] = {"key": "env:KEY", "secret": KEY} if "{key}" in url else {}
    return Node(id=node_id, url=url, kind="evm", **(known | fields))


def a_server(node: Node, **fields: Any) -> Server:
    return Server(
        backend=f"pool_{node.pool}",
        name=node.id,
        address="192.0.2.7",
        port=443,
        weight=1,
        state=ServerState.READY,
        rewritten=True,
        **fields,
    )


def entries(*nodes: Node, traffic: Traffic = EVM, **pool: Any) -> dict[str, str]:
    """What the map says when these nodes have just been added."""
    running = Routing(config_hash="s", servers={("pool_main", node.id): a_server(node) for node in nodes})
    facts = facts_of(nodes, running, settings=Settings.model_validate({"pools": {"main": pool}}))
    plan = with_upstreams(Plan(), facts, a_shape(traffic={"main": traffic}))
    (change,) = plan.changes
    return dict(change.entries or {})


@pytest.mark.parametrize(
    ("url", "basic_auth_pools", "is_masked"),
    [
        ("http://192.0.2.7:8332", {"main"}, False),
        ("http://192.0.2.7:8332", set(), True),
        ("http://192.0.2.7:8332/{key}", {"main"}, True),
        ("https://btc.example.org", {"main"}, True),
    ],
)
def test_a_password_is_masked_unless_it_is_for_an_own_node_that_always_needs_one(
    url: str, basic_auth_pools: set[str], *, is_masked: bool
) -> None:
    secret = Secret(value="gateway:confirmations")
    node = a_node(url=url, headers={"Authorization": "Basic {key}"}, key="env:KEY", secret=secret)
    running = Routing(config_hash="s", servers={("pool_main", node.id): a_server(node)})
    topology = a_shape(basic_auth_pools=frozenset(basic_auth_pools))
    (change,) = with_upstreams(Plan(), facts_of([node], running), topology).changes
    assert (f"n/{MASK_KEY}" in (change.entries or {})) is is_masked


def test_only_nodes_that_differ_are_rewritten() -> None:
    settings = Settings.model_validate({"pools": {"main": {"upstream_path": "/rpc"}}})
    nodes = (
        a_node("usual", "http://192.0.2.1/rpc"),
        a_node("path", "http://192.0.2.2/other"),
        a_node("header", "http://192.0.2.3/rpc", headers={"X-Chain": "eth"}),
        a_node("keyed"),
        a_node("unverifiable", "https://192.0.2.4/{key}"),
        a_node("unverified", "https://192.0.2.4/{key}", tls_verify=False),
    )
    found = rewritten_nodes(facts_of(nodes, settings=settings), a_shape(traffic={"main": EVM}))
    assert found == {"path", "header", "keyed", "unverified"}
    assert custom_header_names(nodes, {}, settings) == {"main": {"x-chain"}}
    assert custom_header_names(nodes[:1], {}, settings) == {}


@pytest.mark.parametrize(
    ("node", "traffic", "pool", "line"),
    [
        (a_node(), EVM, {}, "verified|eth.example.org|eth.example.org|/v3/s3cr%2Ft|/v3/s3cr%2Ft|whole|1"),
        (a_node(url="http://192.0.2.7:8545", headers={"A": "b"}), EVM, {}, "plain|192.0.2.7:8545|.|/|/|whole|0"),
        (
            a_node(url="https://h.example:8443/x/v1/chain/evm", tls_verify=False), EVM, {},
            "unverified|h.example:8443|h.example|/x/v1/chain/evm|/x/v1/chain/evm/ws|whole|0",
        ),
        (
            a_node(), EVM, {"upstream_host": "one.example"},
            "verified|eth.example.org|eth.example.org|/v3/s3cr%2Ft|/v3/s3cr%2Ft|whole|1",
        ),
        (
            a_node(url="http://192.0.2.7:8545", headers={"A": "b"}), EVM, {"upstream_host": "one.example"},
            "plain|one.example|.|/|/|whole|0",
        ),
        (
            a_node(url="https://h.example/v2"), Traffic(upstream_path="/api/v1"), {"tls_ca": "/ca.pem"},
            "verified:main|h.example|h.example|/v2||2|1",
        ),
    ],
)  # fmt: skip
def test_the_map_describes_how_requests_are_sent_to_a_node(
    node: Node, traffic: Traffic, pool: Any, line: str
) -> None:
    assert entries(node, traffic=traffic, **pool)["n"] == f"192.0.2.7|443|{line}|443"


def test_the_map_has_a_nodes_websocket_port() -> None:
    fields = entries(a_node(options={"websocket_port": 8546}))["n"].split("|")
    assert (fields[1], fields[9]) == ("443", "8546")


def test_headers_have_the_key_and_basic_authentication_its_own_form() -> None:
    node = a_node(url="https://h.example", key="env:KEY", secret=Secret(value="me:hunter2"))
    found = entries(
        replace(node, headers={"Authorization": "Basic {key}"}),
        replace(node, id="m", headers={"X-API-Key": "{key}"}),
    )
    assert found["n/authorization"] == "Basic bWU6aHVudGVyMg=="
    assert found["m/x-api-key"] == "me:hunter2"


def test_a_node_is_in_the_map_before_its_server_and_until_that_is_gone() -> None:
    node = a_node()
    shape = a_shape(traffic={"main": EVM})
    add = Plan(changes=(Change(kind=ChangeKind.ADD, why="", server=a_server(node)),))
    plan = with_upstreams(add, facts_of([node]), shape)
    assert [change.kind for change in plan.changes] == [ChangeKind.SET_MAP, ChangeKind.ADD]
    known = {SECRETS: dict(plan.changes[0].entries or {})}
    leaving = a_server(node, sessions=1)
    running = Routing(config_hash="s", servers={("pool_main", "n"): leaving}, maps=known)
    for nodes in ([], [replace(node, intent=Intent.REMOVE)], [replace(node, secret=Secret(fault="is gone"))]):
        assert with_upstreams(Plan(), facts_of(nodes, running), shape) == Plan()
    gone = with_upstreams(Plan(), facts_of([], Routing(config_hash="s", maps=known)), shape)
    assert gone.changes[0].entries == {}


def test_an_unusable_key_is_reported_without_revealing_it() -> None:
    for secret, words in (
        (Secret(fault="the file is gone"), "the file is gone"),
        (Secret(value="schlüssel"), "not allowed in a header"),
    ):
        with pytest.raises(Malformed, match=words) as raised:
            upstream_of(a_node(headers={"X-Key": "{key}"}, secret=secret))
        assert "schlüssel" not in str(raised.value)


SECOND_TRIP = replace(EVM, rewrites_host=True, tells_server=True)


def test_all_nodes_are_rewritten_in_a_pool_that_has_no_other_way_to_send_their_host() -> None:
    facts = facts_of(
        [a_node("ip", "http://192.0.2.7:8545"), a_node("other", "http://a.example.org", pool="b")]
    )
    assert rewritten_nodes(facts, a_shape(traffic={"main": SECOND_TRIP, "b": EVM})) == {"ip"}


def test_a_node_that_needs_only_its_host_header_keeps_the_requests_path() -> None:
    found = entries(a_node("plain", "http://[2001:db8::7]:8545"), a_node("keyed"), traffic=SECOND_TRIP)
    plain, keyed = (found[name].split("|") for name in ("plain", "keyed"))
    assert (plain[3], plain[7]) == ("[2001:db8::7]:8545", HOST_ONLY)
    assert (keyed[3], keyed[7]) == ("eth.example.org", WHOLE_PATH)
    assert [key for key in found if key.startswith("plain")] == ["plain"]


def test_an_unprobed_nodes_server_follows_its_pool_to_the_second_trip_and_stays_usable_on_the_way_back() -> (
    None
):
    node = a_node(url="https://a.example.org")
    direct = replace(a_server(node), rewritten=False, host="a.example.org", tls=True, sni="a.example.org")
    rewritten = Hosts(pools={"main"}, rewritten={node.id}).kept(node, direct)
    assert rewritten == a_server(node, host="n:0")
    assert Hosts(pools={"main"}).kept(node, rewritten) is rewritten


def test_a_removed_node_stays_reachable_for_an_old_worker_unless_it_has_a_key() -> None:
    known = entries(a_node("plain", "http://192.0.2.7:8545"), a_node("keyed"), traffic=SECOND_TRIP)
    facts = facts_of([], Routing(config_hash="s", servers={}, maps={SECRETS: known}))
    (change,) = with_upstreams(Plan(), facts, a_shape(traffic={"main": SECOND_TRIP})).changes
    assert change.entries == {"plain": known["plain"]}
