"""Who may call restricted methods, in the native guard and in the reference."""

from __future__ import annotations

import pytest

from guard.reference.guard import guard as reference
from nodegate.base.documents import parse
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.dry_run import GuardRequest, validate_request
from nodegate.policy.values import key_hash

DOCUMENT = f"""
[client]
trusted = ["198.51.100.0/24"]
trusted_proxies = ["10.9.0.0/16"]
local = ["127.0.0.0/8", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "::1/128", "fc00::/7"]
[keys.validator]
hash = "{key_hash(b"secret")}"
"""
POLICY = load_policy("beacon", parse(DOCUMENT, file="x")).policy
PATH = b"/eth/v1/validator/prepare_beacon_proposer"


@pytest.mark.parametrize(
    ("peer", "headers", "allowed"),
    [
        *((peer, {}, True) for peer in ("127.0.0.1", "::1", "172.31.0.1", "::ffff:192.168.0.1", "fd00::1")),
        *((peer, {}, False) for peer in ("192.0.2.1", "172.32.0.1", "100.64.0.1", "2001:db8::1")),
        ("10.0.0.1", {"Sec-Fetch-Mode": "cors"}, True),  # Node.js, and so Lodestar
        *(
            ("10.0.0.1", {name: ""}, False)
            for name in (
                "Origin", "Sec-Fetch-Site", "Forwarded", "Via", "X-Forwarded-For", "X-Forwarded-Host",
                "X-Forwarded-Proto", "X-Real-IP", "CF-Connecting-IP", "True-Client-IP", "X-Client-IP", "CDN-Loop",
            )
        ),
        ("192.0.2.1", {"X-Forwarded-For": "198.51.100.1"}, False),
        ("10.9.0.1", {}, False),
        ("10.9.0.1", {"X-Forwarded-For": "10.0.0.1"}, False),
        ("10.9.0.1", {"X-Forwarded-For": "198.51.100.1"}, True),
        ("198.51.100.1", {}, True),
        ("198.51.100.1", {"Origin": "null"}, False),
        ("192.0.2.1", {"Origin": "null", "Via": "1.1 cdn", "X-Api-Key": "secret"}, True),
    ],
)  # fmt: skip
def test_a_restricted_method_needs_a_key_or_a_trusted_or_local_client(
    peer: str, headers: dict[str, str], allowed: bool
) -> None:
    sent = [(name, value.encode()) for name, value in headers.items()]
    request = GuardRequest(target=PATH, headers=sent, body=b"[]", peer=peer)
    expected = "" if allowed else "method-restricted"
    assert (validate_request(POLICY, request).rule, reference(POLICY, request).rule) == (expected, expected)


@pytest.mark.parametrize(
    ("document", "peer", "allowed"),
    [
        ("[methods.validator_writes]\nrestricted = false", "192.0.2.1", True),
        *(("", peer, False) for peer in ("127.0.0.1", "::1", "10.0.0.1", "192.168.0.1", "fd00::1")),
    ],
)
def test_no_network_is_trusted_by_default_and_an_operator_can_open_a_route(
    document: str, peer: str, allowed: bool
) -> None:
    policy = load_policy("beacon", parse(document, file="x")).policy
    assert validate_request(policy, GuardRequest(target=PATH, body=b"[]", peer=peer)).allowed is allowed
