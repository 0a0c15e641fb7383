"""Who may change what."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.errors import Refused
from nodegate.model import Intent, Node
from nodegate.model.access import Right, Role, api_right, operator_override, with_owner_intent

NODE = Node(id="a", url="http://192.0.2.1:14265", kind="iri")


def test_each_role_has_its_rights() -> None:
    rights = {role: {right for right in Right if role.may(right)} for role in Role}
    assert rights == {Role.OPERATOR: set(Right), Role.VIEWER: {Right.LOOK}, Role.METRICS: {Right.METRICS}}
    paths = ("/metrics", "/metrics/haproxy", "/metrics/other", "/api/v1/status")
    assert [api_right(path) is Right.METRICS for path in paths] == [True, True, False, False]


@pytest.mark.parametrize("first", [Intent.DRAIN, Intent.REMOVE])
@pytest.mark.parametrize("then", [Intent.SERVE, Intent.DRAIN])
def test_an_owner_takes_back_only_what_is_the_owners(first: Intent, then: Intent) -> None:
    assert with_owner_intent(with_owner_intent(NODE, first), then).intent is then
    done = "paused" if first is Intent.DRAIN else "removed"
    with pytest.raises(Refused, match=f"operator of this fleet has {done} your node"):
        with_owner_intent(replace(NODE, intent=first), then)


def test_an_owners_intent_is_not_an_operator_override() -> None:
    for intent in Intent:
        assert operator_override(with_owner_intent(NODE, intent), 100) == ""
        assert bool(operator_override(replace(NODE, intent=intent), 100)) is (intent is not Intent.SERVE)
    for node in (None, replace(NODE, tier=2), replace(NODE, maxconn=1), replace(NODE, weight=1)):
        assert operator_override(node, 100)
    reasons = [operator_override(node, 100) for node in (None, replace(NODE, intent=Intent.DRAIN))]
    assert reasons == ["an operator has removed this node", "an operator has drained this node"]
