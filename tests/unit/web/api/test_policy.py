"""A request that is tried against a policy."""

from __future__ import annotations

import json
from typing import Any

import pytest

from nodegate.errors import BadDocument
from nodegate.kinds import adapters, conventions_of
from nodegate.kinds.policies import load_policy
from nodegate.web.api.policy import dry_run_request, ordinary_request

IRI = load_policy("iri", None).policy
HEADERS = "\n".join(f"{name}: {value}" for name, value in conventions_of("iri").headers.items())


def dry_run(**fields: Any) -> dict[str, Any]:
    given = {
        "method": "POST",
        "path": "/",
        "body": '{"command": "getNodeInfo"}',
        "headers": HEADERS,
        "client": "",
    }
    return dry_run_request(IRI, **(given | fields))


def test_an_ordinary_call_is_let_through_with_its_price() -> None:
    document = dry_run(client=" 192.0.2.7 ")
    assert document["verdict"] == "allow"
    assert document["cost"] == 1
    assert document["client"]["counted_as"] == "192.0.2.7"


@pytest.mark.parametrize("kind", [kind for kind in adapters() if conventions_of(kind).guarded])
def test_the_form_begins_with_a_call_that_the_kinds_policy_lets_through(kind: str) -> None:
    assert (
        dry_run_request(load_policy(kind).policy, client="", **ordinary_request(kind))["verdict"] == "allow"
    )


def test_a_closed_command_is_refused_with_its_rule() -> None:
    document = dry_run(body='{"command": "addNeighbors", "uris": []}')
    assert (document["verdict"], document["rule"]) == ("refuse", "method-denied")


def test_headers_count() -> None:
    assert dry_run(headers="\n")["rule"] == "header-required"
    assert dry_run(headers=HEADERS + "\nUpgrade: websocket\nConnection: upgrade")["verdict"] == "refuse"


@pytest.mark.parametrize("field", [{"headers": "no colon"}, {"headers": ": x"}, {"client": "somewhere"}])
def test_invalid_headers_and_client_addresses_are_errors(field: dict[str, str]) -> None:
    with pytest.raises(BadDocument, match=r"NAME: VALUE|IP address"):
        dry_run(**field)


def test_a_lone_surrogate_is_validated_like_any_other_bytes() -> None:
    assert dry_run(body="\ud800")["verdict"] == "refuse"


def test_an_open_block_range_is_validated_against_the_chains_head_as_in_the_gateway() -> None:
    call = {"jsonrpc": "2.0", "id": 1, "method": "eth_getLogs", "params": [{"fromBlock": hex(990)}]}
    asked = ordinary_request("evm") | {"body": json.dumps(call)}
    policy = load_policy("evm").policy
    assert dry_run_request(policy, client="", **asked)["rule"] == "range-open"
    assert dry_run_request(policy, client="", head=1000, **asked)["verdict"] == "allow"
