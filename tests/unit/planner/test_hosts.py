from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from itertools import islice
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.haproxy.config.language.syntax import section_name
from nodegate.model import Instant, Intent, Node, Server, ServerState, Status
from nodegate.planner.upstream import Hosts, host_header, is_spelling, spellings

Build = Callable[..., Any]

URLS = (
    "http://node.example.org:8545", "http://node.example.org", "https://node.example.org", "https://node.example.org:8443",
    "http://192.0.2.1:8545", "http://192.0.2.1", "http://[2001:db8::1]:8545", "http://[2001:db8::2]:8545", "http://localhost:8545",
)  # fmt: skip


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("http://node.example.org:8545/api", "node.example.org:8545"),
        ("http://node.example.org:80", "node.example.org"),
        ("https://node.example.org:80", "node.example.org:80"),
        ("https://node.example.org:443", "node.example.org"),
        ("http://192.0.2.1", "192.0.2.1"),
        ("http://[2001:db8::80]:8545", "[2001:db8::80]:8545"),
        ("http://[2001:db8::1]:80", "[2001:db8::1]"),
    ],
)
def test_a_url_is_sent_as_browsers_send_it(url: str, expected: str) -> None:
    assert host_header(url) == expected


def test_further_names_mean_the_same_host_and_port() -> None:
    def first(url: str) -> list[str]:
        return list(islice(spellings(url), 3))

    assert first("http://localhost:8545") == ["localhost:8545", "localhost:08545", "localhost:008545"]
    assert first("https://n.example") == ["n.example", "n.example:443", "n.example:0443"]


def test_an_ipv6_address_is_replaced_by_one_without_brackets_that_is_its_own() -> None:
    one, other = (next(spellings(f"http://[2001:db8::{number}]:8545")) for number in (1, 2))
    assert one.startswith("127.")
    assert one.endswith(":8545")
    assert one != other


@given(st.sampled_from(URLS), st.sampled_from(URLS), st.integers(0, 20))
def test_a_spelling_is_known_for_its_url_alone(url: str, other: str, number: int) -> None:
    name = next(islice(spellings(url), number, None))
    assert section_name(name) == name
    assert is_spelling(name, url)
    if host_header(url) != host_header(other):
        assert not is_spelling(name, other)


def served(name: str, node: Node) -> Server:
    return Server(
        backend=f"pool_{node.pool}",
        name=node.id,
        address="192.0.2.1",
        port=1,
        weight=1,
        state=ServerState.READY,
        host=name,
    )


@given(st.lists(st.tuples(st.integers(0, 7), st.sampled_from((None, *URLS))), max_size=40))
def test_host_names_stay_unique_and_correct_and_change_only_for_the_moved_node(
    steps: list[tuple[int, str | None]],
) -> None:
    """Nodes come, go and move, one in each reconciliation."""
    nodes: dict[str, Node] = {}
    running: dict[tuple[str, str], Server] = {}
    for number, url in steps:
        moved = f"n{number}"
        nodes.pop(moved, None)
        if url is not None:
            nodes[moved] = Node(id=moved, url=url, kind="evm")
        hosts = Hosts({"main"}, running)
        before = running
        running = {}
        for node in nodes.values():
            key = ("pool_main", node.id)
            name = hosts.of(node, before.get(key))
            assert name is not None
            assert is_spelling(name, node.url)
            if node.id != moved:
                assert name == before[key].host
            running[key] = served(name, node)
        assert len({server.host for server in running.values()}) == len(running)


def test_a_name_is_free_when_the_last_server_that_has_it_is_gone_from_all_lanes() -> None:
    node = Node(id="new", url="http://n.example:1", kind="evm")
    left = Server(
        backend="pool_main:heavy",
        name="old",
        address="192.0.2.1",
        port=1,
        weight=1,
        state=ServerState.DRAIN,
        host="n.example:1",
    )
    assert Hosts({"main"}, {("pool_main:heavy", "old"): left}).of(node, None) == "n.example:01"
    assert Hosts({"main"}, {}).of(node, None) == "n.example:1"
    assert Hosts({"other"}, {}).of(node, None) is None


def test_a_pool_that_begins_to_name_its_nodes_names_all_whatever_is_known_of_them(gateway: Build) -> None:
    gate = gateway(3)
    gate.verdicts.pop("n2")
    gate.set_health("n3", Status.DOWN, failures=1)
    gate.named = frozenset({"main"})
    plan = gate.step()
    assert sorted(f"{change.kind} {change.server.name} {change.server.host}" for change in plan.changes) == [
        "set host n1 192.0.2.1:14265",
        "set host n2 192.0.2.2:14265",
        "set host n3 192.0.2.3:14265",
    ]
    gate.settle()
    gate.named = frozenset()
    gate.step()
    assert {server.host for server in gate.running.servers.values()} == {None}


def test_changing_the_host_of_a_node_in_maintenance_leaves_its_state_to_a_separate_change(
    gateway: Build,
) -> None:
    gate = gateway(1)
    gate.named = frozenset({"main"})
    gate.settle()
    gate.set_running("n1", state=ServerState.MAINT, host="other.example")
    (named, ready) = gate.step().changes
    assert (str(named.kind), named.server.state) == ("set host", ServerState.MAINT)
    assert (str(ready.kind), ready.server.state) == ("set state", ServerState.READY)
    gate.intend("n1", Intent.DRAIN)
    gate.settle()
    assert gate.states() == {"n1": "drain"}


def test_the_former_server_of_a_node_goes_even_when_the_inventory_is_old(
    gateway: Build, words: Build
) -> None:
    gate = gateway(1)
    gate.named = frozenset({"main"})
    gate.settle()
    (server,) = gate.running.servers.values()
    former = replace(server, name="n1:old.example:1", host="old.example:1")
    gate.running = replace(gate.running, servers={**gate.running.servers, ("pool_main", former.name): former})
    gate.read_at = Instant(0.0)
    plan = gate.step()
    assert words(plan) == ["set state n1:old.example:1 drain"]
    assert plan.changes[0].why == "its node was renamed (ready → drain)"
    gate.settle()
    assert gate.states() == {"n1": "ready"}
