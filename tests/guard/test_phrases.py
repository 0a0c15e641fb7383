"""Which differences between a policy's text and a node's response count, in the guard and in Python alike."""

from __future__ import annotations

import json

import pytest

from nodegate.base.text.phrases import phrase_pattern
from nodegate.haproxy.guard.library import Guard
from nodegate.kinds import adapters
from nodegate.kinds.policies import load_policy
from nodegate.model.call_stats import CallOutcome
from nodegate.model.node_errors import ErrorClass
from nodegate.policy.compiler.program import program_parts
from nodegate.policy.values import Policy
from support.dataplane.error_tables import error_response


def guard_of(**keys: object) -> Guard:
    return Guard("http", program_parts(Policy(kind="http", form="jsonrpc", **keys)))


def shipped(kind: str) -> Guard:
    return Guard(kind, program_parts(load_policy(kind).policy))


@pytest.mark.parametrize(
    ("pattern", "message", "matches"),
    [
        ("block {number} not found", "Block #7: not found.", True),
        ("Block not found.", "`block not-found`", True),
        ("*pruning: `requested range*", "Missing due to pruning - Requested range", True),
        ("tx (*) not found", "tx [AB] not found", True),
        ("tx (*) not found", "tx () not found", True),
        ("[x] gone: *", "x gone", True),
        ("*too many*: {limit}", "too many logs (20,000).", True),
        ("already known", "AlreadyKnown", False),
        ("block not found", "block not found yet", False),
        ("*(code 3): *", "error (code 30): no", False),
        ("*no such tx. *", "no such txs", False),
        ("code -5", "code 5", False),
        ("code 5", "code -5", False),
        ("range {first}-{last}", "range 1, 2", False),
        ('*"items":[]*', '{"Items": []}', True),
        ('*"items":[]*', '{"items":["a"]}', False),
    ],
)
def test_an_errors_case_and_punctuation_do_not_count(pattern: str, message: str, matches: bool) -> None:
    guard = guard_of(errors=[{"class": "missing", "message": pattern}])
    assert (guard.classify(200, error_response(1, message)).entry == 0) is matches


@pytest.mark.parametrize("kind", sorted(adapters()))
def test_every_shipped_sample_keeps_its_class_in_another_spelling(kind: str) -> None:
    guard = shipped(kind)
    for sample in (each.sample for each in load_policy(kind).policy.errors if each.sample):
        message = sample.message.swapcase().replace("`", "'").replace(": ", " - ").rstrip(".") + "!"
        other = sample.model_copy(update={"message": message})
        expected = guard.classify(sample.status, sample.response)
        assert guard.classify(other.status, other.response) == expected, message


@pytest.mark.parametrize(
    ("phrase", "result", "matches"),
    [
        ("outside the available range", '"Outside the available-range."', True),
        ("outside the range", '["outside","the range"]', False),
        ('"log":"failed to load', '{"log": "Failed to load: x"}', True),
        ('"log": "failed to load', '{"log":"failed, to load"}', True),
        ('"log":"failed to load', '{"log":["failed to load"]}', False),
        ('"data":[]', '{"data":\n []}', True),
        ('"data":[]', '{"data":["a"]}', False),
        ('"data":[]', '{"Data":[]}', False),
        ('"rate":"0.0"', '{"rate":"0,0"}', False),
        ("[]", '["a"]', False),
        ("**pruned", '"was pruned"', True),
        ("*", "1", True),
        ('"notExists"', '"NOTEXISTS"', False),
        ('{"digest":"*"}', '[{"digest":"a","b":1},{"digest": "c"}]', True),
        ('{"digest":"*"}', '[{"digest":"a","b":"c"}]', False),
    ],
)
def test_in_a_result_only_wording_is_matched_loosely(phrase: str, result: str, matches: bool) -> None:
    response = f'{{"jsonrpc":"2.0","id":1,"result":{result}}}'.encode()
    outcome = guard_of(chain={"pruned_results": [phrase]}).classify(200, response).outcome
    assert (outcome is CallOutcome.PRUNED) is matches
    assert bool(phrase_pattern(phrase).search(response)) is matches


SIMULATION = "grpc error: `server error (code {}): transaction simulation failed: {}`"


@pytest.mark.parametrize(
    ("code", "message", "expected"),
    [
        (-32003, "No such thing", ErrorClass.NOT_FOUND),
        (-32050, "Retriable errors: [Could not find the referenced object 0x1]", ErrorClass.INTERNAL),
        (-32603, SIMULATION.format(3, "Balance of gas object 5 is lower than the needed amount: 9"), ErrorClass.CLIENT),
        (-32603, SIMULATION.format(3, 'Module not found in package: "m"'), ErrorClass.CLIENT),
        (-32603, SIMULATION.format(3, "Could not find the referenced object 0x1"), ErrorClass.NOT_FOUND),
        (-32603, SIMULATION.format(3, "Dependent package not found on-chain: 0x1"), ErrorClass.NOT_FOUND),
        (-32603, SIMULATION.format(13, "storage error"), ErrorClass.INTERNAL),
        (-32603, "grpc error: `server error (code 3): Invalid transaction: no commands`", ErrorClass.CLIENT),
        (-32603, "Invalid argument with error: `Checkpoint 7 not found`", ErrorClass.NOT_FOUND),
        (-32603, "Invalid argument with error: `Cannot find rates for staking pool 0x1`", ErrorClass.INTERNAL),
    ],
)  # fmt: skip
def test_iotas_codes_decide_before_its_wording(code: int, message: str, expected: ErrorClass) -> None:
    assert shipped("rebased").classify(200, error_response(code, message)).error_class is expected


def test_a_bitcoin_node_without_a_fee_estimate_lacks_data() -> None:
    def outcome(result: object) -> CallOutcome:
        return shipped("bitcoin").classify(200, json.dumps({"result": result, "id": 1}).encode()).outcome

    assert outcome({"errors": ["Insufficient data or no feerate found"], "blocks": 0}) is CallOutcome.PRUNED
    assert outcome({"feerate": 0.00002, "blocks": 6}) is CallOutcome.OK
    assert outcome({"blocks": 110, "errors": ""}) is CallOutcome.OK  # btcd's getmininginfo
