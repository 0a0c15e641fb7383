"""An operator's GraphQL policy from before the subscriptions keeps its meaning."""

from __future__ import annotations

import pytest

from nodegate.base.documents import parse
from nodegate.kinds.policies import load_policy

QUERIES = ("query", "graphql", "version")


def subscriptions(text):
    policy = load_policy("rebased-graphql", parse(text, file="policy.toml")).policy
    return [method for method in policy.methods.values() if method.subscription]


def for_queries(line):
    return "".join(f"[methods.{name}]\n{line}\n" for name in QUERIES)


@pytest.mark.parametrize(
    "text",
    [
        for_queries("restricted = true"),
        for_queries("trusted_only = true"),
        for_queries("cost = 1") + "[methods.root-version]\ncost = 1\n[budget]\nper_10s = 10\nper_1m = 60\n",
        '[methods.subscriptions]\npath = "/graphql/subscriptions"\ndeny = true\n',
        '[methods.rest]\npath = "/**"\ndeny = true\n',
        "[head]\nwebsocket = false\n",
        "[head]\nwebsocket = true\n",
    ],
)
def test_own_rules_for_routes_turn_subscriptions_off(text):
    assert subscriptions(text) == []


@pytest.mark.parametrize(
    "text",
    [
        "[client]\nmax_subscriptions = 3\n",
        for_queries("timeout = 9") + "[methods.subscriptions]\n",
        "[methods.subscriptions]\nwebsocket = true\n",
    ],
)
def test_other_policies_have_subscriptions(text):
    assert len(subscriptions(text)) == 4


def test_a_restriction_covers_all_their_paths():
    assert [each.restricted for each in subscriptions("[methods.subscriptions]\nrestricted = true\n")] == [
        True
    ] * 4
