"""How the guard's library identifies a client: whose counters go up, and which limits apply."""

from __future__ import annotations

import pytest

from nodegate.base.documents import parse
from nodegate.haproxy.contract.decision import Decision, Outcome
from nodegate.haproxy.guard.library import Guard
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.program import guard_entries
from nodegate.policy.values import key_hash

POLICY = f"""kind = "evm"
[client]
trusted_proxies = ["10.0.0.0/8", "::1/128"]
denied = ["192.0.2.0/24", "2001:db8:5::/48"]
trusted = ["192.0.2.7/32"]
[keys.reader]
hash = "{key_hash(b"secret")}"
methods = ["eth_blockNumber"]
per_10s = 5
"""
CALL = b'{"jsonrpc":"2.0","id":1,"method":"eth_blockNumber"}'
OTHER = CALL.replace(b"eth_blockNumber", b"eth_chainId")
FORWARDED = "X-Forwarded-For"
KEY = "X-Api-Key"


@pytest.fixture(scope="module")
def guard() -> Guard:
    entries = guard_entries(load_policy("evm", parse(POLICY, file="x")).policy, "evm")
    version, count = entries["evm"].split()
    return Guard("evm", [entries[f"evm/{version}/{number}"] for number in range(int(count))])


def decide(guard: Guard, peer: str, *headers: tuple[str, bytes], body: bytes = CALL) -> Decision:
    return guard.validate("POST", b"/", [("Content-Type", b"application/json"), *headers], body, peer=peer)


def rule_of(decision: Decision) -> str | None:
    return decision.refusal.rule if decision.refusal else None


@pytest.mark.parametrize(
    ("peer", "forwarded", "client", "account"),
    [
        ("198.51.100.1", b"", "198.51.100.1", "evm|198.51.100.1"),
        ("::ffff:198.51.100.1", b"", "198.51.100.1", "evm|198.51.100.1"),
        ("2001:db8::7:1", b"", "2001:db8::7:1", "evm|2001:db8::"),
        ("198.51.100.1", b"203.0.113.9", "198.51.100.1", "evm|198.51.100.1"),
        ("10.0.0.1", b"203.0.113.8, 203.0.113.9:4711", "203.0.113.9", "evm|203.0.113.9"),
        ("10.0.0.1", b'203.0.113.8, "x, 203.0.113.9', "203.0.113.9", "evm|203.0.113.9"),
        ("::1", b"203.0.113.9, 10.2.3.4", "203.0.113.9", "evm|203.0.113.9"),
        ("10.0.0.1", b"[2001:db8::9]", "2001:db8::9", "evm|2001:db8::"),
        ("10.0.0.1", b"nobody", "10.0.0.1", "evm|10.0.0.1"),
        ("192.0.2.7", b"", "192.0.2.7", ""),
    ],
)
def test_a_client_is_counted_by_its_address_behind_trusted_proxies(
    guard: Guard, peer: str, forwarded: bytes, client: str, account: str
) -> None:
    found = decide(guard, peer, *([(FORWARDED, forwarded)] if forwarded else []))
    assert (bool(found.allowed), found.client, found.account) == (True, client, account)


@pytest.mark.parametrize("peer", ["192.0.2.1", "2001:db8:5:1::1"])
def test_a_denied_network_is_refused(guard: Guard, peer: str) -> None:
    assert rule_of(decide(guard, peer)) == "network-denied"


def test_a_key_has_an_account_limits_and_methods_of_its_own(guard: Guard) -> None:
    found = decide(guard, "198.51.100.1", (KEY, b"secret"))
    assert (found.key, found.account, found.limits.budget_10s) == ("reader", "*|key:reader", 5)
    assert rule_of(decide(guard, "198.51.100.1", (KEY, b"secret"), body=OTHER)) == "key-method"
    assert rule_of(decide(guard, "198.51.100.1", (KEY, b"guess"))) == "key-unknown"
    batch = b"[" + CALL + b"," + OTHER + b"]"
    assert decide(guard, "198.51.100.1", (KEY, b"secret"), body=batch).outcome is Outcome.SINGLE
