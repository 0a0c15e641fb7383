"""Stored API keys in the native guard: the file that it reads, and where it finds a key."""

from __future__ import annotations

import asyncio
import base64
import time
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.base.documents import parse
from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.guard.library import Guard, key_refusal, refresh_keys
from nodegate.keys.definitions import KeyRecord, KeySettings
from nodegate.keys.guard_files import KeyFiles
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.program import program_parts
from nodegate.policy.values import key_hash
from support.dataplane.rpc_nodes import NONCE, encoded, rpc

SECRET = "ngk_7Hq2LmX0aVt9RcYe4BnK1sWdZp8uFg3J"
OLD = "ngk_" + SECRET[:3:-1]
GENERATED = "Zk3vQ-8sLw1_TnR5yUc7HbXe2MaJ9dPf4GiO6tVq0Ks"
"""As from `nodegate policy keygen`."""


def guard_of(kind: str, toml: str = "") -> Guard:
    document = parse(f'kind = "{kind}"\n{toml}', file="policy.toml")
    return Guard(kind, program_parts(load_policy(kind, document).policy))


EVM = guard_of("evm")
BEACON = guard_of("beacon")
WITH_KEY = guard_of("evm", f'[keys.own]\nhash = "{key_hash(GENERATED.encode())}"\n')


def record(name: str = "acme", secret: str = SECRET, **settings: Any) -> KeyRecord:
    return KeyRecord(
        name=name,
        settings=KeySettings(**settings),
        hash=key_hash(secret.encode()),
        ends_with="",
        created_at=0,
    )


def publish(directory: Path, *records: KeyRecord) -> None:
    paths = Paths(directory=directory)
    asyncio.run(KeyFiles(paths).publish([each.enforced for each in records], {}, datetime.now(UTC).date()))
    refresh_keys(paths.api_keys)


def decide(target: str = "/", body: object = NONCE, guard: Guard = EVM, **headers: str) -> Decision:
    sent = [(name.replace("_", "-"), value.encode()) for name, value in headers.items()]
    return guard.validate(
        "POST",
        target.encode(),
        [("content-type", b"application/json"), *sent],
        encoded(body),
        peer="192.0.2.1",
    )


def rule_of(decision: Decision) -> str:
    return decision.refusal.rule if decision.refusal else ""


def test_a_key_among_ten_thousand_has_its_own_limits_and_the_policys_for_the_rest(tmp_path: Path) -> None:
    others = (record(f"k{number}", f"ngk_{number:032}") for number in range(10_000))
    publish(tmp_path, record(per_1m=77), *others)
    keyed = decide(f"/{SECRET}")
    keyless = decide()
    assert (keyed.key, keyed.limits) == ("acme", keyless.limits._replace(budget_1m=77))
    assert decide(x_api_key=f"ngk_{9999:032}").key == "k9999"


@pytest.mark.parametrize(
    ("settings", "pool", "origin", "rule"),
    [
        ({"pools": ["a", "b"]}, "b", "", ""),
        ({"pools": ["a", "b"]}, "ab", "", "key-pool"),
        ({"origins": ["https://*.a.example"]}, "a", "https://x.A.example", ""),
        ({"origins": ["https://*.a.example"]}, "a", "https://x.a.example.org", "key-origin"),
        ({"origins": ["https://a.example"]}, "a", "", "key-origin"),
        ({"expires_at": "2001-01-01T00:00:00Z"}, "a", "", "key-expired"),
        ({"expires_at": "9000-01-01T00:00:00Z"}, "a", "", ""),
    ],
)
def test_restrictions(tmp_path: Path, settings: dict[str, Any], pool: str, origin: str, rule: str) -> None:
    publish(tmp_path, record(**settings))
    assert key_refusal(SECRET, pool, origin) == rule


def test_the_old_secret_works_only_during_the_grace_period_and_never_after_revocation(tmp_path: Path) -> None:
    def rules(before: KeyRecord, now: float) -> list[str]:
        publish(tmp_path, before.rotated(hash=key_hash(SECRET.encode()), ends_with="", now=now, grace=1000))
        return [key_refusal(each, "", "") for each in (OLD, SECRET)]

    assert rules(record(secret=OLD), time.time()) == ["", ""]
    assert rules(record(secret=OLD), time.time() - 1001) == ["key-expired", ""]
    assert rules(record(secret=OLD).changed(revoked_at=1.0), time.time()) == ["key-unknown", ""]


def test_stored_keys_and_a_policys_keys_are_checked_alike(tmp_path: Path) -> None:
    publish(tmp_path, record())
    assert [key_refusal(each, "", "", WITH_KEY) for each in (SECRET, GENERATED, OLD)] == [
        "",
        "",
        "key-unknown",
    ]
    assert key_refusal(GENERATED, "", "", EVM) == "key-unknown"


@pytest.mark.parametrize(
    ("settings", "account"),
    [
        ({}, "evm|key:acme"),
        ({"per_10s": 500}, "*|key:acme"),
        ({"per_1m": 500}, "*|key:acme"),
        ({"expires_at": "2001-01-01T00:00:00Z"}, "evm|192.0.2.1"),
        ({"origins": ["https://a.example"]}, "evm|192.0.2.1"),
    ],
)
def test_only_a_valid_key_is_charged_and_its_own_rate_limit_spans_all_policies(
    tmp_path: Path, settings: dict[str, Any], account: str
) -> None:
    publish(tmp_path, record(**settings))
    decision = decide(f"/{SECRET}")
    assert (decision.key, decision.account) == ("acme", account)


@pytest.mark.parametrize(
    ("setting", "scope"),
    [
        ("per_10s", "in 10 seconds"),
        ("per_1m", "in one minute"),
        ("address_per_10s", "per address in 10 seconds"),
        ("address_per_1m", "per address in one minute"),
    ],
)
def test_a_request_that_costs_more_than_a_whole_limit_is_refused_with_both_numbers(
    tmp_path: Path, setting: str, scope: str
) -> None:
    publish(tmp_path, record(**{setting: 3}))
    call = rpc("net_version")
    assert decide(f"/{SECRET}", [call] * 3).allowed
    refusal = decide(f"/{SECRET}", [call] * 4).refusal
    assert refusal is not None
    assert (refusal.rule, refusal.status) == ("cost-over-limit", 200)
    assert f"4 units, but the rate limit is 3 units {scope}" in refusal.reason


def test_no_part_of_a_split_batch_costs_more_than_the_keys_limit(tmp_path: Path) -> None:
    publish(tmp_path, record(per_10s=2))
    body = encoded([rpc("net_version")] * 5)
    calls = EVM.validate_calls([("x-api-key", SECRET.encode())], body, peer="192.0.2.1")
    assert list(Counter(call.group for call in calls).values()) == [2, 2, 1]


def test_a_truncated_or_missing_file_leaves_the_keys_as_they_are(tmp_path: Path) -> None:
    publish(tmp_path, record("first", OLD), record())
    file = Paths(directory=tmp_path).api_keys
    text = b"0" * 16 + file.read_bytes()[16:]
    for size in range(len(text) - 3):
        file.write_bytes(text[:size])
        refresh_keys(file)
        assert key_refusal(SECRET, "", "") == ""
    refresh_keys(tmp_path / "missing")
    assert key_refusal(SECRET, "", "") == ""


def test_a_mixed_batch_names_the_calls_to_charge_and_a_repeat_names_none(tmp_path: Path) -> None:
    publish(tmp_path, record())
    cost = decide().call.cost
    other = decide(body=rpc("net_version")).call.cost
    batch = [NONCE, rpc("net_version"), NONCE]
    decision = decide(f"/{SECRET}", batch)
    assert decision.call.calls == f"{NONCE['method']} 2 {2 * cost} net_version 1 {other}"
    assert Decision.parse(decision.serialize()) == decision
    assert decision.without_cost().call.calls == "-"
    assert decide(body=batch).call.calls == ""


@pytest.mark.parametrize(
    ("method", "rule"),
    [("validator_writes", ""), ("validator_*", ""), ("submit_aggregates", ""), ("duties", "key-method")],
)
def test_a_key_for_a_method_may_call_its_parts(tmp_path: Path, method: str, rule: str) -> None:
    publish(tmp_path, record(methods=[method]))
    assert rule_of(decide("/eth/v2/validator/aggregate_and_proofs", [], BEACON, x_api_key=SECRET)) == rule


@pytest.mark.parametrize(
    ("methods", "rules"),
    [
        ([], ["", "method-restricted", "key-method"]),
        (["*"], ["", "", "key-method"]),
        (["admin_peers"], ["key-method", "key-method", ""]),
    ],
)
def test_a_customers_key_does_not_open_what_the_policy_reserves_for_the_operators(
    tmp_path: Path, methods: list[str], rules: list[str]
) -> None:
    guard = guard_of(
        "evm",
        f"""client.key_required = true
        keys.own = {{ hash = "{"0" * 64}", methods = ["admin_peers"] }}
        methods.admin_peers = {{ deny = false, class = "admin" }}
        methods.net_version.restricted = true""",
    )
    publish(tmp_path, record(methods=methods))
    calls = [NONCE, rpc("net_version"), rpc("admin_peers")]
    assert [rule_of(decide(f"/{SECRET}", call, guard, via="1.1 cdn")) for call in calls] == rules
    assert decide(f"/{SECRET}", [calls[2], NONCE], guard).allowed is None, "a batch is checked call by call"


@st.composite
def typos(draw: st.DrawFn, secret: str) -> str:
    at = draw(st.integers(0, len(secret) - 1))
    char = draw(st.sampled_from("aZ0_-"))
    edits = (
        secret[:at] + secret[at + 1 :],
        secret[:at] + char + secret[at:],
        secret[:at] + char + secret[at + 1 :],
    )
    return draw(st.sampled_from(edits).filter(secret.__ne__))


@given(st.tuples(typos(SECRET), st.just(EVM)) | st.tuples(typos(GENERATED), st.just(WITH_KEY)))
def test_a_key_with_any_one_typo_is_refused_wherever_it_is_sent(case: tuple[str, Guard]) -> None:
    typo, guard = case
    basic = "Basic " + base64.b64encode(f"me:{typo}".encode()).decode()
    assert {rule_of(decide(target, guard=guard)) for target in (f"/{typo}", f"/?apikey={typo}")} == {
        "key-unknown"
    }
    assert {rule_of(decide(guard=guard, authorization=each)) for each in (basic, f"Bearer {typo}")} == {
        "key-unknown"
    }


@pytest.mark.parametrize(
    "authorization", ["Basic bWU6cGFzc3dvcmQ=", "Bearer eyJh.bngk_aaaaaaaaaaaaaaaaaaaa.c", "Basic !", ""]
)
def test_other_credentials_are_not_keys(authorization: str) -> None:
    assert rule_of(decide(guard=WITH_KEY, authorization=authorization)) == ""


@pytest.mark.parametrize(
    ("value", "key", "rule"),
    [
        ("0123456789abcdef" * 2, "-", ""),
        ("short", "own", ""),
        (GENERATED, "-", "key-unknown"),
        (OLD, "-", "key-unknown"),
    ],
)
def test_a_nodes_own_key_may_stay_in_the_query(tmp_path: Path, value: str, key: str, rule: str) -> None:
    publish(tmp_path)
    guard = guard_of("beacon", f'[keys.own]\nhash = "{key_hash(b"short")}"')
    decision = guard.validate("GET", f"/eth/v1/beacon/headers?apikey={value}".encode(), [], b"")
    assert (decision.key, rule_of(decision)) == (key, rule)


def test_the_rest_of_the_path_and_query_is_validated_as_without_a_key(tmp_path: Path) -> None:
    publish(tmp_path, record())
    path = "/eth/v1/beacon/states/head/pending_partial_withdrawals"
    plain = BEACON.validate("GET", path.encode(), [], b"")
    for target in (f"/{SECRET}{path}", f"{path}/{SECRET}", f"{path}?apikey={SECRET}"):
        decision = BEACON.validate("GET", target.encode(), [], b"")
        assert (decision.key, decision.call, decision.refusal) == ("acme", plain.call, plain.refusal)
    assert rule_of(decide(f"/{SECRET}/nothing")) == "path-unknown"
    assert rule_of(decide(f"/?apikey={SECRET}&more=1")) == "query"
    assert rule_of(decide("/arbitrum-sepolia-testnet", guard=WITH_KEY)) == "path-unknown"


@given(
    st.lists(
        st.sampled_from(["/", "?", "&", "=", "%", "apikey", "ngk_", SECRET, GENERATED, "a"]), max_size=12
    )
)
def test_no_target_makes_the_guard_fail(parts: list[str]) -> None:
    assert rule_of(decide("".join(parts), guard=WITH_KEY)) != "policy"
