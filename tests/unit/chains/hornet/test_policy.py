"""The shipped policy of kind `hornet`: what HORNET means to be public, and nothing else under any spelling."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.kinds.policies import load_policy
from nodegate.model.lanes import LONGEST_HISTORY
from nodegate.policy.check import check
from nodegate.policy.compiler.dry_run import DryRunResult, GuardRequest, validate_request
from nodegate.policy.compiler.pools import lanes

LOADED = load_policy("hornet")
ID = "0x" + "ab" * 32

OPEN = {
    "GET /health": "health",
    "GET /api/routes": "routes",
    "GET /api/core/v2/info": "info",
    "GET /api/core/v2/tips?allowSemiLazy": "tips",
    "POST /api/core/v2/blocks": "submit-block",
    f"GET /api/core/v2/blocks/{ID}": "blocks",
    f"GET /api/core/v2/blocks/{ID}/metadata": "blocks",
    f"GET /api/core/v2/transactions/{ID}/included-block": "transactions",
    "GET /api/core/v2/milestones/by-index/7/utxo-changes": "milestones",
    f"GET /api/core/v2/outputs/{ID}0000/metadata": "outputs",
    "GET /api/core/v2/receipts": "receipts",
    "GET /api/indexer/v1/outputs/basic?address=smr1q&cursor=0x00.7": "indexer",
    "GET /api/v1/info": "v1-info",
    "POST /api/v1/messages": "v1-submit-message",
    "GET /api/v1/messages?index=68690a": "v1-messages",
    "GET /api/v1/addresses/iota1q": "v1-address",
    "GET /api/v1/addresses/ed25519/ab/outputs?include-spent=true": "v1-key-outputs",
}

MANAGEMENT = [
    "GET /api/core/v2/peers",
    "POST /api/core/v2/peers",
    "GET /api/core/v2/peers/12D3KooW",
    "POST /api/core/v2/control/database/prune",
    "POST /api/core/v2/control/snapshots/create",
    "POST /api/core/v2/whiteflag",
    "GET /api/debug/v1/outputs",
    "POST /api/debug/v1/solidifier",
    "POST /api/participation/v1/admin/events",
    "GET /api/v1/peers",
    "POST /api/v1/control/database/prune",
    "POST /api/plugins/participation/admin/events",
    "GET /api/plugins/spammer/status",
]


def validated(request: str, body: bytes = b'{"nonce":"7"}', kind: str = "application/json") -> DryRunResult:
    method, _, target = request.partition(" ")
    headers = [("Content-Type", kind.encode())] if method == "POST" else []
    return validate_request(
        LOADED.policy,
        GuardRequest(
            method=method, target=target.encode(), headers=headers, body=body if method == "POST" else b""
        ),
    )


def test_the_policy_has_no_findings() -> None:
    assert check(LOADED) == ()


@pytest.mark.parametrize(("request_", "name"), OPEN.items())
def test_public_routes_are_open(request_: str, name: str) -> None:
    verdict = validated(request_)
    assert verdict.facts is not None, verdict.reason
    assert verdict.facts.method == name


RAW = "application/vnd.iota.serializer-v1"


@pytest.mark.parametrize(
    ("body", "kind", "method"),
    [
        (b'{"nonce":"7"}', "application/json", "submit-block"),
        (b'{"nonce":"7"}', "application/json; charset=utf-8", "submit-block"),
        (b'{"nonce":"0"}', "application/json", "submit-block-pow"),
        (b'{"payload":{}}', "application/json", "submit-block-pow"),
        (b"\2" * 40, RAW, "submit-block"),
        (b"\2" * 40 + bytes(8), RAW, "submit-block-pow"),
        (b"{", "application/json", "json-syntax"),
        (b"nonce=7", "application/x-www-form-urlencoded", "content-type"),
    ],
)
def test_a_block_that_the_node_has_to_work_for_counts_as_such(body: bytes, kind: str, method: str) -> None:
    verdict = validated("POST /api/core/v2/blocks", body, kind)
    assert (verdict.facts.method if verdict.facts is not None else verdict.rule) == method


def test_only_the_brokers_path_takes_websockets() -> None:
    def lane(target: bytes, upgrade: bytes = b"websocket") -> str | None:
        verdict = validate_request(
            LOADED.policy, GuardRequest(method="GET", target=target, headers=[("Upgrade", upgrade)])
        )
        return verdict.facts.lane if verdict.facts is not None else verdict.rule

    assert lane(b"/api/mqtt/v1") == "mqtt"
    assert lane(b"/api/mqtt/v1", b"h2c") == "mqtt"
    assert lane(b"/api/core/v2/info") == "upgrade"
    assert lane(b"/api/core/v2/peers") == "method-denied"


def test_a_plug_ins_routes_go_to_the_nodes_that_have_it() -> None:
    indexer, info = (
        validated(f"GET {path}").facts for path in ("/api/indexer/v1/outputs/basic", "/api/core/v2/info")
    )
    assert indexer is not None
    assert info is not None
    assert (indexer.lane, info.lane) == ("heavy.indexer.v1", "read")
    found = lanes(LOADED.policy)
    assert {name: lane.feature for name, lane in found.items() if lane.feature} == {
        "heavy.indexer.v1": "indexer/v1",
        "history": LONGEST_HISTORY,
        "mqtt": "mqtt/v1",
        "read.participation.v1": "participation/v1",
        "submit-block-pow": "RemotePOW",
    }
    assert found["heavy.indexer.v1"].concurrency == found["heavy"].concurrency


@pytest.mark.parametrize("ending", ["", "?/health", "?x=/api/core/v2/info", "?/api/core/v2/blocks/"])
@pytest.mark.parametrize("request_", MANAGEMENT)
def test_management_is_closed_whatever_follows(request_: str, ending: str) -> None:
    verdict = validated(request_ + ending)
    assert (verdict.allowed, verdict.rule) == (False, "method-denied")


@pytest.mark.parametrize(
    "target",
    [
        "/api/core/v2/%70eers",
        "/api/core/v2/PEERS",
        "/API/core/v2/peers",
        "//api/core/v2/peers",
        "/api/core/v2//peers",
        "/api/core/v2/./peers",
        "/api/core/v2/blocks/../peers",
        "/api/core/v2/blocks/%2e%2e/peers",
        "/api/core/v2/blocks%2f..%2fpeers",
        "/api/core/v2/peers%3f/health",
        "/api/core/v2/peers;/health",
        "/api/core/v2/peers#/health",
        "/api/core/v2/info?/health",
        "/api/core/v2/Info",
        "/api/core/v2/info/",
        "http://node/api/core/v2/peers",
    ],
)
def test_another_spelling_opens_nothing(target: str) -> None:
    assert not validated(f"GET {target}").allowed


@given(
    st.sampled_from(MANAGEMENT),
    st.lists(st.tuples(st.integers(0, 60), st.booleans()), max_size=6),
    st.text("/?.%&=healthpi2fe", max_size=12),
)
def test_no_encoding_of_letters_leads_to_a_managing_route(
    request_: str, encoded: list[tuple[int, bool]], query: str
) -> None:
    method, _, path = request_.partition(" ")
    letters = list(path)
    for place, high in encoded:
        if 0 < place < len(letters) and letters[place].isalnum():
            code = f"%{ord(letters[place]):02x}"
            letters[place] = code.upper() if high else code
    assert not validated(f"{method} {''.join(letters)}?{query}").allowed
