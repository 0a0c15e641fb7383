from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.language.syntax import MAX_WORDS
from nodegate.haproxy.config.rendering import parse_config_hash
from nodegate.haproxy.config.static_config import StaticConfig, StaticConfigBuilder, build_static_config
from nodegate.haproxy.contract.paths import Paths
from nodegate.kinds import adapter_of
from nodegate.kinds.policies import load_policy
from nodegate.model import Traffic
from nodegate.model.routes import PlacedRoute, Variant
from nodegate.policy.compiler.pools import compile_policy
from nodegate.settings.sections import Settings
from support.daemon.planning import a_server

IRI = Traffic(method_key="command")
PATHS = Paths(directory=Path("/state/haproxy"))


def test_the_static_config_is_the_same_for_the_same_pools() -> None:
    one = build_static_config(Settings(), ["main", "b"], {"main": Traffic(method_key="x")}, PATHS)
    two = build_static_config(Settings(), ["b", "main"], {"main": Traffic(method_key="x")}, PATHS)
    assert one == two
    assert one.config_hash == parse_config_hash(one.text())
    assert one.pools == ("b", "main")


def test_building_one_static_config_does_not_affect_another() -> None:
    shaper = StaticConfigBuilder(Settings(), PATHS, ())
    routes = (PlacedRoute(host="", path="/x", variants=(Variant(pool="web"),)),)
    first = shaper.get(["main"], {"main": IRI})
    assert shaper.get(["main"], {"main": IRI}) is first
    with_routes = shaper.get(["web"], {}, routes=routes)
    assert with_routes.services is not None
    assert with_routes.services.has_catch_all is False
    assert shaper.get(["main"], {"main": IRI}) == first
    assert shaper.get(["web"], {}, routes=routes) == with_routes


def test_new_policies_leave_the_rest_of_the_static_config_unchanged() -> None:
    policies = {kind: compile_policy(load_policy(kind).policy) for kind in ("iri", "evm")}
    shaper = StaticConfigBuilder(Settings(), PATHS, ())
    guarded = GuardedPools(names={"main": "iri"}, policies=policies, plain=frozenset({"web"}))
    shape = shaper.get(["main", "web"], {"main": IRI}, guarded)
    assert shaper.with_policies(GuardedPools(names={"main": "iri"}, policies=policies), shape) == shape
    assert shaper.with_policies(GuardedPools(names={"main": "evm"}, policies=policies), shape) != shape


def test_a_gateway_may_have_hundreds_of_pools_beside_plain_ones() -> None:
    names = [f"p{number}" for number in range(200)]
    guarded = GuardedPools(
        names=dict.fromkeys(names, "iri"),
        policies={"iri": compile_policy(load_policy("iri").policy)},
        plain=frozenset({"web"}),
    )
    text = build_static_config(Settings(), [*names, "web"], dict.fromkeys(names, IRI), PATHS, guarded).text()
    assert "\nbackend pool_p199\n" in text
    assert "\nbackend pool_web:once\n" in text


def test_a_server_that_cannot_be_written_does_not_spoil_the_others() -> None:
    shape = build_static_config(Settings(), ["main"], {}, PATHS)
    text = shape.text([a_server("good"), a_server("bad", tls=True), a_server("odd", address="x y")])
    assert "server good " in text
    assert "server bad " not in text
    assert "server odd " not in text


def test_only_pools_with_third_parties_and_an_api_are_screened_and_their_nodes_need_no_reload() -> None:
    def built(traffic: Traffic) -> StaticConfig:
        return build_static_config(Settings(), ["main"], {"main": traffic}, PATHS)

    for unscreened in (IRI, replace(adapter_of("http").traffic, third_parties=True)):
        assert "screen" not in built(unscreened).text()
    before = built(replace(IRI, third_parties=True))
    after = built(replace(IRI, third_parties=True, chosen_nodes=frozenset({"own"})))
    assert "lua.nodegate_screen" in before.text()
    assert (after.config_hash, after.maps["unscreened"]) == (before.config_hash, {"own": "1"})


def test_a_policy_may_have_more_historic_methods_than_a_line_has_words() -> None:
    policy = load_policy("rebased").policy
    models = ("iotax_queryEvents", "iota_getTransactionBlock", "iotax_getBalance")
    added = {f"{name}{number}": policy.methods[name] for name in models for number in range(MAX_WORDS)}
    compiled = compile_policy(policy.model_copy(update={"methods": {**policy.methods, **added}}))
    guarded = GuardedPools(names={"main": "rebased"}, policies={"rebased": compiled})
    builder = StaticConfigBuilder(Settings(), PATHS, ())
    text = builder.get(["main"], {"main": Traffic(method_key="method")}, guarded).text()
    listed = {word for line in text.splitlines() if "acl historic" in line for word in line.split()}
    assert listed >= added.keys()


@pytest.mark.parametrize("kind", ["evm", "rebased", "rebased-grpc", "beacon", "hornet", "iri"])
@pytest.mark.parametrize("is_crowded", [False, True])
def test_a_gateway_may_have_more_special_pools_than_a_line_has_words(kind: str, is_crowded: bool) -> None:
    names = [f"p{number}" for number in range(MAX_WORDS)]
    settings = Settings.model_validate({"pools": {name: {"websocket": False} for name in names}})
    guarded = GuardedPools(
        names=dict.fromkeys(names, kind),
        policies={kind: compile_policy(load_policy(kind).policy)},
        crowded=frozenset(names if is_crowded else ()),
    )
    traffic = replace(adapter_of(kind).traffic, third_parties=True, metered=True)
    text = build_static_config(settings, names, dict.fromkeys(names, traffic), PATHS, guarded).text()
    listed = {word for line in text.splitlines() if "acl no_websocket" in line for word in line.split()}
    assert listed >= set(names)
