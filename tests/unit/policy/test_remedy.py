"""What lets a refused request through."""

from __future__ import annotations

import json
from typing import Any

import pytest

from nodegate.base.documents import parse
from nodegate.kinds import conventions_of
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.dry_run import GuardRequest, validate_request
from nodegate.policy.limits import remedy, with_values


def verdict(text: str, kind: str, body: dict[str, Any], client: str = "192.0.2.7") -> Any:
    policy = load_policy(kind, parse(text, file="x")).policy
    headers = [(name, value.encode()) for name, value in conventions_of(kind).headers.items()]
    return validate_request(
        policy, GuardRequest(headers=headers, body=json.dumps(body).encode(), peer=client)
    )


@pytest.mark.parametrize(
    ("text", "kind", "method", "body"),
    [
        ("[methods.getNodeInfo]\ndeny = true\n", "iri", "getNodeInfo", {"command": "getNodeInfo"}),
        ("", "evm", "own_call", {"jsonrpc": "2.0", "id": 1, "method": "own_call", "params": ["0x1"]}),
    ],
)
def test_a_closed_and_an_unknown_method_are_opened(
    text: str, kind: str, method: str, body: dict[str, Any]
) -> None:
    text = f'# ours\nkind = "{kind}"\n{text}'
    before = verdict(text, kind, body)
    policy = load_policy(kind, parse(text, file="x")).policy
    values = remedy(policy, before.rule, method=method, client="192.0.2.7")
    assert values is not None
    changed = with_values(text, values)
    assert changed.startswith("# ours\n")
    assert verdict(changed, kind, body).allowed


def test_a_client_over_its_limit_becomes_trusted_beside_those_who_are() -> None:
    text = 'kind = "iri"\n[client]\ntrusted = ["198.51.100.0/24"]\nmax_connections = 7\n'
    policy = load_policy("iri", parse(text, file="x")).policy
    values = remedy(policy, "budget-1m", method="getTips", client="2001:db8::")
    assert values is not None
    changed = with_values(text, values)
    assert "max_connections = 7" in changed
    for client in ("198.51.100.1", "2001:db8::9"):
        assert verdict(changed, "iri", {"command": "getNodeInfo"}, client).client.trusted, client


@pytest.mark.parametrize(
    ("rule", "method", "client"),
    [
        ("json-syntax", "getTips", "192.0.2.7"),
        ("rate", "getTips", "key:wallet"),
        ("method-denied", "addNeighbors", "192.0.2.7"),  # it is never open to everybody
    ],
)
def test_no_remedy_is_proposed_if_it_needs_more_than_one_value(rule: str, method: str, client: str) -> None:
    assert remedy(load_policy("iri").policy, rule, method=method, client=client) is None
