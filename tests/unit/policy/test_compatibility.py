"""Operators' documents that were written for an earlier shipped policy."""

import json

import pytest

from nodegate.base.documents import parse
from nodegate.errors import BadDocument
from nodegate.kinds.policies import load_policy
from nodegate.policy.check import require_valid
from nodegate.policy.compiler.dry_run import GuardRequest, validate_request
from nodegate.policy.values import Policy, key_hash

AGGREGATES = b"/eth/v2/validator/aggregate_and_proofs"
PREFERENCES = b"/eth/v1/validator/proposer_preferences"
FEE_RECIPIENTS = b"/eth/v1/validator/prepare_beacon_proposer"
KEY = f'[keys.validator]\nhash = "{key_hash(b"secret")}"\n'
DENIED = "[methods.validator_writes]\ndeny = true\n"


def policy_of(kind: str, toml: str) -> Policy:
    loaded = load_policy(kind, parse(toml, file="own.toml"))
    require_valid(loaded)
    return loaded.policy


@pytest.mark.parametrize(
    ("toml", "rules"),
    [
        (KEY + 'methods = ["validator_writes"]', ["", "", ""]),
        (KEY + 'methods = ["submit_aggregates"]', ["", "key-method", "key-method"]),
        (KEY + DENIED, ["method-denied"] * 3),
        (KEY + DENIED + "[methods.submit_aggregates]", ["", "", "method-denied"]),
        (KEY + 'methods = ["submit_aggregates"]\n' + DENIED, ["", "key-method", "method-denied"]),
        (KEY + DENIED + f'path = "{FEE_RECIPIENTS.decode()}"', ["", "", "method-denied"]),
        (KEY + "[methods.submit_aggregates]\ndeny = true", ["method-denied", "", ""]),
    ],
)
def test_a_methods_name_covers_its_parts_unless_the_document_names_them(toml: str, rules: list[str]) -> None:
    policy = policy_of("beacon", toml)
    requests = [
        GuardRequest(target=path, headers=[("X-Api-Key", b"secret")], body=b"[]")
        for path in (AGGREGATES, PREFERENCES, FEE_RECIPIENTS)
    ]
    assert [validate_request(policy, request).rule for request in requests] == rules


def test_parts_inherit_limits_but_are_not_restricted() -> None:
    policy = policy_of("beacon", '[methods.validator_writes]\ncost = 9\nrate = "5/10s"\nrestricted = true')
    part = policy.methods["submit_aggregates"]
    assert (part.cost.base, part.rate.per_10s, part.restricted) == (9, 5, False)


@pytest.mark.parametrize(
    ("path", "target", "method"),
    [
        ("/eth/v1/beacon/deposit_snapshot", b"/eth/v1/beacon/deposit_snapshot", "own"),
        ("/eth/v1/beacon/blobs/{id}", b"/eth/v1/beacon/blobs/head", "own"),
        ("/eth/v1/beacon/blobs/{id:[0-9]+}", b"/eth/v1/beacon/blobs/7", "own"),
        ("/eth/v1/beacon/blobs/{id:[0-9]+}", b"/eth/v1/beacon/blobs/head", "blobs"),
        ("/eth/v1/beacon/**", b"/eth/v1/beacon/blobs/head", "blobs"),
    ],
)
def test_an_added_route_precedes_a_shipped_one_that_would_shadow_it(
    path: str, target: bytes, method: str
) -> None:
    policy = policy_of("beacon", f'[methods.own]\npath = "{path}"')
    assert validate_request(policy, GuardRequest(method="GET", target=target)).document()["method"] == method


@pytest.mark.parametrize(
    ("http", "path"),
    [("get", "/eth/v1/node/identity"), ("post", "/eth/{version:v[12]}/validator/{part:[a-z_]+}")],
)
def test_an_added_route_does_not_bypass_a_denied_or_restricted_one(http: str, path: str) -> None:
    with pytest.raises(BadDocument, match="never reached"):
        policy_of("beacon", f'[methods.own]\nhttp = ["{http}"]\npath = "{path}"')


@pytest.mark.parametrize(("tracer", "allowed"), [("my_tracer", True), ("callTracer", False)])
def test_an_operators_pattern_replaces_the_shipped_options(tracer: str, allowed: bool) -> None:
    policy = policy_of("evm", '[methods.debug_traceCall.args]\n"2.tracer".pattern = "[a-z_]+"')
    call = {
        "jsonrpc": "2.0",
        "id": 1,
        "method": "debug_traceCall",
        "params": [{}, "latest", {"tracer": tracer}],
    }
    request = GuardRequest(headers=[("Content-Type", b"application/json")], body=json.dumps(call).encode())
    assert validate_request(policy, request).allowed is allowed


@pytest.mark.parametrize(
    "toml",
    [
        "methods = 1",
        "methods.validator_writes = 1",
        "methods.validator_writes.path = []",
        "methods.validator_writes.cost = 'high'",
        "methods.validator_writes.args = 1",
        "methods.validator_writes.deny = true\nkeys.validator = 1",
        "methods.validator_writes.deny = true\nkeys.validator.methods = 1",
    ],
)
def test_a_malformed_document_gets_errors_that_name_its_file(toml: str) -> None:
    with pytest.raises(BadDocument) as caught:
        policy_of("beacon", toml)
    assert {fault.file for fault in caught.value.faults} == {"own.toml"}


def test_shipped_retries_and_broadcasts_give_way_to_keys_that_contradict_them() -> None:
    toml = '[methods.rewards]\nidempotent = false\n[methods.submit_block]\nfeature = "own"\nfeature_only = true\n'
    methods = policy_of("beacon", f'kind = "beacon"\n{toml}').methods
    assert methods["rewards"].retry_statuses == methods["attestation_rewards"].retry_statuses == ()
    assert methods["submit_block"].nodes == 1


@pytest.mark.parametrize(
    ("toml", "rule"),
    [
        ("[methods.eth_getBlockReceipts]\ncost = 50", ""),
        ("[methods.eth_getBlockReceipts]\ndeny = true", "arg-value"),
        ("[methods.eth_getBlockReceipts]\nrestricted = true", "arg-value"),
    ],
)
def test_closing_the_receipts_of_blocks_closes_their_subscription_too(toml: str, rule: str) -> None:
    policy = policy_of("evm", toml)

    def rule_for(topic: str) -> str:
        call = {"jsonrpc": "2.0", "id": 1, "method": "eth_subscribe", "params": [topic]}
        return validate_request(policy, GuardRequest(body=json.dumps(call).encode())).rule

    assert (rule_for("transactionReceipts"), rule_for("newHeads")) == (rule, "")
