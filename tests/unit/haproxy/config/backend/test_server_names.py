"""What servers are called, and where the ids of nodes come back."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.haproxy.config.backend import server_names
from nodegate.haproxy.config.build import build
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.syntax import to_text
from nodegate.haproxy.contract.paths import Paths
from nodegate.model import Traffic
from nodegate.settings.nodes import default_id
from nodegate.settings.sections import Settings

PATHS = Paths(directory=Path("/state/haproxy"))
BODY = Traffic(method_key="method")


def text_of(*pools: str, traffic: Traffic = BODY, **sections: Mapping[str, Any]) -> str:
    """Without aliases, unless `gateway` says otherwise."""
    document = {"gateway": sections.get("gateway", {"node_alias": False})}
    settings = Settings.model_validate(document | {"pools": {name: sections.get(name, {}) for name in pools}})
    return to_text(build(GatewaySpec(settings, pools, dict.fromkeys(pools, traffic), PATHS)))


def test_a_gateway_with_one_pool_looks_ids_up_by_name_alone() -> None:
    text = text_of("main")
    assert "http-send-name-header Host" in text
    assert "set-header X-Nodegate-Node %[srv_name,map_str(maps/nodes.map)]" in text
    assert '"node":"%[srv_name,map_str(maps/nodes.map)]"' in text


def test_several_pools_may_have_servers_of_one_name() -> None:
    text = text_of("a", "b")
    assert '"node":"%[srv_name,concat(/,txn.pool),map_str(maps/nodes.map)]"' in text


def test_pools_whose_nodes_have_no_names_pay_nothing() -> None:
    text = text_of("a", "b", a={"preserve_host": True}, b={"upstream_host": "inner.example"})
    assert "send-name" not in text
    assert "nodes.map" not in text
    mixed = text_of("a", "b", a={"preserve_host": True})
    assert mixed.count("http-send-name-header Host") == 1
    assert mixed.count("set-header X-Nodegate-Node %[srv_name]") == 1


@pytest.mark.parametrize(
    ("traffic", "pool", "forwarded"),
    [
        (Traffic(), {}, True),
        (Traffic(), {"preserve_host": True}, False),
        (BODY, {}, False),
        (BODY, {"upstream_host": "inner.example"}, True),
    ],
)
def test_the_clients_host_header_is_forwarded_to_nodes_that_may_need_it(
    traffic: Traffic, pool: Mapping[str, Any], forwarded: bool
) -> None:
    assert ("set-header X-Forwarded-Host" in text_of("main", traffic=traffic, main=pool)) is forwarded


def test_clients_get_aliases_by_default_and_the_log_has_ids() -> None:
    text = text_of("main", gateway={})
    assert "set-header X-Nodegate-Node %[srv_name,concat(/main@),map_str(maps/nodes.map)]" in text
    assert '"node":"%[srv_name,map_str(maps/nodes.map)]"' in text


@pytest.mark.parametrize(
    "made",
    [
        *map(
            default_id, ("http://192.0.2.1:14265", "https://node.example.org", "http://[2001:db8::1]:14265")
        ),
        "192.0.2.1-14265-5f0c1d2e",
        "192.0.2.1-14265:0a1b",
        "iri-192.0.2.1",
    ],
)
def test_an_alias_does_not_reveal_the_address(made: str) -> None:
    name = server_names.alias(made, "key")
    assert name.startswith("node-")
    assert made[:5] not in name
    assert name != server_names.alias(made, "another")


@pytest.mark.parametrize("own", ["node-1", "iota1.example.org", "eu-west", "eu.node-12", "geth-1.15-2"])
def test_a_user_chosen_id_is_its_own_alias(own: str) -> None:
    assert server_names.alias(own, "key") == own


def test_no_backend_with_nodes_passes_nodegates_own_cookies_on() -> None:
    text = text_of("a", "b", traffic=Traffic())
    assert text.count("\nbackend pool_") == text.count("http-request set-header Cookie ") >= 2


NAMES = st.sets(st.text(st.sampled_from("abc-19."), min_size=1, max_size=8), max_size=30)


def test_an_id_depends_on_the_name_alone_so_that_every_gateway_gives_the_same() -> None:
    alone = server_names.server_ids(["node-7"])
    among = server_names.server_ids(f"node-{number}" for number in range(500))
    assert alone["node-7"] == among["node-7"]


@given(old=NAMES, new=NAMES)
def test_no_two_servers_share_an_id_and_who_runs_keeps_its_own(old: set[str], new: set[str]) -> None:
    running = server_names.server_ids(old)
    taken = {number: name for name, number in running.items()}
    ids = server_names.server_ids(old | new, taken)
    assert running.items() <= ids.items()
    assert len(set(ids.values())) == len(ids)
    assert all(0 < number <= server_names.MAX_SERVER_ID for number in ids.values())


def test_an_id_that_is_another_s_gives_way_to_the_next_free_one() -> None:
    (number,) = server_names.server_ids(["a"]).values()
    assert server_names.server_ids(["a"], {number: "b"}) == {"a": number + 1}
    assert server_names.server_ids(["a"], {number: "b", number + 1: "a"}) == {"a": number + 1}
    assert server_names.server_ids(["a"], {number: "a"}) == {"a": number}


def test_after_the_highest_id_comes_the_first() -> None:
    assert server_names.server_ids(["node-2655611"]) == {"node-2655611": server_names.MAX_SERVER_ID}
    assert server_names.server_ids(["node-2655611"], {server_names.MAX_SERVER_ID: "another"}) == {
        "node-2655611": 1
    }
