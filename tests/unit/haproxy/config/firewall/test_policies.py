"""What the rules have to know of the pools under a policy."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from nodegate.haproxy.config.firewall.policies import (
    LIMITS,
    MAX_POOL_CHARS,
    EnforcedPolicy,
    GuardedPools,
    is_pool_policy,
    limit,
    pool_policy_name,
    reload_reason,
)
from support.dataplane.guarded import guarded, policy

IRI = policy("iri")
EVM = policy("evm")


def test_the_lanes_of_a_pool_are_those_of_its_policy_unless_its_nodes_are_too_many() -> None:
    found = guarded(IRI, "main", "large", crowded=frozenset({"large"}), plain=frozenset({"web"}))
    assert found.lanes("main") == IRI.lanes
    assert (found.lanes("large"), found.lanes("unknown")) == ({}, {})
    assert [(name, shape.once) for name, shape in found.lanes("web").items()] == [("once", True)]


def test_caching_applies_to_lanes_with_cached_methods_and_to_all_lanes_of_a_crowded_pool() -> None:
    found = guarded(replace(IRI, cached=frozenset({"read"})), "main", "large", crowded=frozenset({"large"}))
    places = (("main", "read"), ("main", "write"), ("large", "write"), ("unknown", "read"))
    assert [found.is_cached(*place) for place in places] == [True, False, True, False]
    assert not guarded(replace(IRI, cached=frozenset()), "large", crowded=frozenset({"large"})).is_cached(
        "large", "read"
    )


def test_the_bound_on_connections_is_that_of_the_most_generous_policy() -> None:
    def bound(policy: EnforcedPolicy, number: int) -> EnforcedPolicy:
        return replace(
            policy, maps={**policy.maps, LIMITS: {**policy.maps[LIMITS], "connections": str(number)}}
        )

    both = {"iri": bound(IRI, 9), "evm": bound(EVM, 10)}
    assert GuardedPools(names={"x": "iri", "y": "evm"}, policies=both).maps()[LIMITS]["connections"] == "10"


def test_only_policies_of_some_pool_have_maps() -> None:
    assert GuardedPools(policies={"iri": IRI}).maps() == {}
    found = GuardedPools(names={"main": "evm"}, policies={"iri": IRI, "evm": EVM}).maps()
    assert "networks-evm" in found
    assert "networks-iri" not in found


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"lanes": {**IRI.lanes, "x": IRI.lanes["write"]}}, "the lanes of iri change: x"),
        ({"lanes": {**IRI.lanes, "write": replace(IRI.lanes["write"], queue_timeout=77.0)}}, "the queue timeout of a lane"),
        ({"lanes": {**IRI.lanes, "write": replace(IRI.lanes["write"], once=not IRI.lanes["write"].once)}}, "idempotent"),
        ({"buffer": 1}, "the maximum header size changes for iri"),
        ({"subscriptions": True}, "iri gets its first subscriptions"),
        ({"cached": frozenset({"x"})}, "cached method"),
        ({"proxied": True}, "trusted proxy"),
        ({"refused_units": 77}, "the static config changes"),
    ],
)  # fmt: skip
def test_a_reload_says_what_no_running_haproxy_can_take_on(change: dict[str, Any], why: str) -> None:
    found = reload_reason(guarded(IRI), guarded(replace(IRI, **change)))
    assert why in found
    assert ";" not in found


def test_a_first_policy_is_a_reason_for_a_reload() -> None:
    assert reload_reason(GuardedPools(), guarded(IRI)) == "iri had no policy before"


def test_a_policy_of_a_pool_s_own_has_a_name_that_is_short_and_no_other_pool_s() -> None:
    assert pool_policy_name("iri", "main") == "iri:main"
    assert pool_policy_name("iri", "p" * MAX_POOL_CHARS) == f"iri:{'p' * MAX_POOL_CHARS}"
    long = [pool_policy_name("iri", "p" * MAX_POOL_CHARS + end) for end in "ab"]
    assert {len(name) for name in long} == {len("iri:") + MAX_POOL_CHARS}
    assert len(set(long)) == 2
    assert is_pool_policy(long[0])
    assert not is_pool_policy("iri")


def test_a_limit_is_read_less_what_is_spent_of_it() -> None:
    assert limit("str(x)", default=5) == "str(x),map_str_int(maps/limits.map,5)"
    assert limit("str(x)", "txn.spent", default=5) == "str(x),map_str_int(maps/limits.map,5),sub(txn.spent)"
