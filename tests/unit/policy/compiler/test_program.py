"""The compiled policy: versioned entries that fit HAProxy's maps, lanes and limits."""

from __future__ import annotations

import json
from typing import Any

import pytest

from nodegate.base.documents import parse
from nodegate.haproxy.config.firewall.policies import (
    MAX_BUFFERED_BYTES,
    MAX_HISTORY_BYTES,
    MESSAGES,
    UNLIMITED,
)
from nodegate.haproxy.contract.errors import Style
from nodegate.kinds import adapters
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.pools import compile_policy
from nodegate.policy.compiler.program import guard_entries, program_parts, request_buffer_bytes
from nodegate.policy.reasons import describe_arg
from nodegate.policy.values import ArgRule, Policy, key_hash


def policy(text: str = "") -> Policy:
    return load_policy("iri", parse(text, file="own.toml")).policy


def parts(policy: Policy) -> list[Any]:
    return list(map(json.loads, program_parts(policy)))


@pytest.mark.parametrize("kind", adapters())
def test_every_entry_is_one_line_of_json_that_fits_a_command(kind: str) -> None:
    entries = guard_entries(load_policy(kind).policy)
    version, count = entries.pop(kind).split()
    assert set(entries) == {f"{kind}/{version}/{number}" for number in range(int(count))}
    for text in entries.values():
        assert text.isprintable()
        assert "\\" not in text
        assert len(text) < 12_000
        json.loads(text)


def test_the_version_is_the_content() -> None:
    same = guard_entries(policy("[methods.getNodeInfo]\ntimeout = 5"))
    assert same == guard_entries(policy())
    assert guard_entries(policy("[methods.getNodeInfo]\ntimeout = 6"))["iri"] != same["iri"]


def test_lanes_are_classes_and_methods_with_a_concurrency_of_their_own() -> None:
    lanes = compile_policy(policy("[methods.attachToTangle]\ndeny = false")).lanes
    assert {name: lane.concurrency for name, lane in lanes.items()} == {
        "attachToTangle": 1,
        "getTransactionsToApprove": 1,
        "heavy": 3,
        "history": 3,
        "read": 20,
        "write": 5,
    }


def test_networks_keys_and_limits_are_maps_of_their_own() -> None:
    text = f"""
[client]
denied = ["192.0.2.0/24"]
trusted = ["10.0.0.0/8"]
trusted_proxies = ["127.0.0.1/32"]
[budget]
per_10s = 700
[keys.reader]
hash = "{key_hash(b"secret")}"
per_10s = 9000
methods = ["getNodeInfo"]
"""
    maps = compile_policy(policy(text)).maps
    relatives = {"2002::/16": "open", "::/96": "open"}
    assert maps["networks-iri"] == relatives | {"192.0.2.0/24": "denied", "10.0.0.0/8": "trusted"}
    assert maps["proxies-iri"] == relatives | {"127.0.0.1/32": "1"}
    assert maps["guard"].keys().isdisjoint(maps["limits"])
    budgets = {part.get("name"): part["numbers"] for part in parts(policy(text)) if "numbers" in part}
    assert budgets[None]["per_10s"] == 700
    assert budgets["reader"]["per_10s"] == 9000
    assert budgets["reader"]["per_1m"] == budgets[None]["per_1m"]


def test_the_buffer_holds_the_largest_head_together_with_a_body_that_haproxy_validates() -> None:
    compiled = compile_policy(policy())
    assert compiled.buffer > MAX_BUFFERED_BYTES > policy().head.max_bytes


def test_a_longer_body_needs_no_larger_buffer() -> None:
    assert compile_policy(policy("[body]\nmax_bytes = 4194304\n")).buffer == compile_policy(policy()).buffer


def test_a_disabled_limit_is_compiled_to_an_unreachable_number() -> None:
    limits = compile_policy(policy("[budget]\nban_after = 0\n")).maps["limits"]
    assert (limits["iri/ban/after"], limits["connections"]) == (str(UNLIMITED), str(UNLIMITED))
    limits = compile_policy(policy("[budget]\nban_after = 7\n[client]\nmax_connections = 9\n")).maps["limits"]
    assert (limits["iri/ban/after"], limits["connections"]) == ("7", "9")


def test_clients_get_errors_in_the_form_of_their_api() -> None:
    assert compile_policy(load_policy("evm").policy).style is Style.JSON_RPC
    assert compile_policy(policy()).style is Style.PLAIN


def test_allowed_cors_origins_are_compiled_into_a_map() -> None:
    assert compile_policy(policy("[cors]\norigins = ['*']")).maps["cors-iri"] == {".": "*"}
    named = compile_policy(policy("[cors]\norigins = ['https://*.a.example']")).maps["cors-iri"]
    assert named == {r"^https://.*\.a\.example$": "\\0"}


@pytest.mark.parametrize(
    ("line", "allowed"),
    [
        ("", "*"),
        ("headers = ['a', '*']", "*"),
        ("headers = ['A', 'b']", "a,b"),
        ("headers = []", "content-type"),
    ],
)
def test_pages_may_send_any_header_unless_the_operator_lists_some(line: str, allowed: str) -> None:
    assert compile_policy(policy(f"[cors]\n{line}")).maps[MESSAGES]["iri/cors/headers"] == allowed


def test_the_buffer_fits_requests_that_are_retried_on_a_node_with_more_history() -> None:
    asked_again = "[methods.blocks]\npath = '/blocks'\nhistory = true\n"
    post = parse(asked_again + "http = ['post']\n", file="x")
    assert request_buffer_bytes(load_policy("http", parse(asked_again, file="x")).policy) == max(
        MAX_BUFFERED_BYTES, MAX_HISTORY_BYTES
    )
    assert request_buffer_bytes(load_policy("http", post).policy) == MAX_BUFFERED_BYTES


def test_an_argument_with_a_single_allowed_value_is_described_by_that_value() -> None:
    assert describe_arg("depth", ArgRule(type="integer", min=5, max=5)) == "depth must be an integer 5"
    assert describe_arg("depth", ArgRule(type="integer", min=5)) == "depth must be an integer at least 5"
