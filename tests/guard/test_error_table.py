"""The error tables, and how the guard matches errors against them."""

from __future__ import annotations

import csv
import json
import re
from pathlib import Path

import pytest
from eth_utils import keccak
from hypothesis import given
from hypothesis import strategies as st

from nodegate.errors import BadDocument
from nodegate.haproxy.guard.library import Guard
from nodegate.kinds import adapters
from nodegate.kinds.error_tables import _common_table
from nodegate.kinds.policies import load_policy
from nodegate.model import Instant
from nodegate.model.call_stats import CallOutcome
from nodegate.model.node_errors import (
    MAX_UNMATCHED_PER_NODE,
    ErrorClass,
    UnmatchedError,
    with_occurrences,
)
from nodegate.policy.compiler.program import program_parts
from nodegate.policy.values import Policy
from support.dataplane.error_tables import error_response, evm_guard

EVM_ENTRIES = load_policy("evm").policy.errors

EVM_MESSAGES = [entry.sample.message for entry in EVM_ENTRIES if entry.sample and entry.sample.message]


def entry(class_: str, message: str, more: str = "") -> str:
    return f'[[errors]]\nclass = "{class_}"\nmessage = {json.dumps(message)}\n{more}\n'


@pytest.mark.parametrize("kind", sorted(adapters()))
def test_every_shipped_entry_has_a_source_and_a_sample_that_it_matches_first(kind: str) -> None:
    policy = load_policy(kind).policy
    guard = Guard(kind, program_parts(policy))
    # A kind may override the common entries, which follow its own.
    own = policy.errors if kind == "evm" else policy.errors[: -len(_common_table())]
    for index, each in enumerate(own):
        assert each.sample is not None, each
        assert each.source, each
        found = guard.classify(each.sample.status, each.sample.response)
        assert (found.entry, found.error_class) == (index, each.class_), each


def test_real_errors_of_nodes_and_providers_get_their_class_and_limit() -> None:
    lines = Path(__file__).with_name("node_errors.tsv").read_text(encoding="utf-8").splitlines()
    for row in csv.DictReader(lines, delimiter="\t", quoting=csv.QUOTE_NONE):
        found = evm_guard().classify(int(row["status"]), error_response(int(row["code"]), row["message"]))
        assert (found.error_class, str(found.limit or "")) == (row["class"], row["limit"]), row
        assert found.is_throttling is (row["class"] == "rate-limit"), row


@pytest.mark.parametrize(
    ("code", "message", "data"),
    [
        (3, "execution reverted: {}", None),
        (-32000, "Execution reverted ({})", None),
        (-32000, "{}", "0x08c379a0"),
        (-32015, "VM execution error.", "revert: {}"),
        (-32603, "Error: VM Exception while processing transaction: reverted with reason string '{}'", None),
        (-32602, "invalid argument 0: {}", None),
        (-32000, "{}    in server-side tracer function 'step'", None),
    ],
)
def test_an_error_that_quotes_the_client_is_never_a_fault(code: int, message: str, data: str | None) -> None:
    guard = evm_guard(entry("missing", "*my own wording*"))
    for text in (*EVM_MESSAGES, "my own wording"):
        found = guard.classify(200, error_response(code, message.format(text), data and data.format(text)))
        assert (found.error_class, found.is_throttling) == (ErrorClass.CLIENT, False), text


@pytest.mark.parametrize("text", [*EVM_MESSAGES[-12:], '"error":{"code":429}', '","code":429,"x":"'])
def test_no_text_that_a_client_can_choose_is_throttling(text: str) -> None:
    throttled = {"code": 429, "message": text}
    bodies = [error_response(code, text, throttled) for code in (3, -32000, -32600, -32601, -32602, -32603)]
    bodies.append(json.dumps({"id": text, "result": "0x1"}).encode())
    bodies.append(json.dumps({"id": 1, "result": {"calls": [{"error": throttled}]}}).encode())
    for body in bodies:
        assert not evm_guard().classify(200, body).is_throttling, body
        assert not evm_guard().classify(200, b"[%s]" % body).is_throttling, body


def test_status_429_is_throttling_unless_its_error_is_about_one_call_or_sender() -> None:
    def is_throttling(body: bytes) -> bool:
        return evm_guard().classify(429, body).is_throttling

    assert all(map(is_throttling, (b"", error_response(-32005, "slow down"), error_response(1, "?"))))
    assert not is_throttling(error_response(-32017, "sender is over rate limit"))
    assert not is_throttling(error_response(-32005, "query returned more than 10000 results"))


def test_an_operators_entry_extends_the_shipped_table_and_takes_precedence() -> None:
    guard = evm_guard(entry("client", "header not found") + entry("pruned", "höhe {number} <fehlt>"))
    assert guard.classify(200, error_response(1, "header not found")).outcome is CallOutcome.CLIENT
    assert guard.classify(200, error_response(1, "Höhe 12 <fehlt>\n")).outcome is CallOutcome.PRUNED
    assert guard.classify(200, error_response(1, "missing trie node")).outcome is CallOutcome.MISSING


@given(st.text("ab*", max_size=6), st.text("ab", max_size=8))
def test_a_pattern_matches_like_a_glob(pattern: str, text: str) -> None:
    policy = Policy(kind="http", form="jsonrpc", errors=[{"class": "missing", "message": f"x{pattern}"}])
    found = Guard("http", program_parts(policy)).classify(200, error_response(1, f"x{text}"))
    assert (found.entry == 0) is bool(re.fullmatch(pattern.replace("*", ".*"), text))


@pytest.mark.parametrize(
    ("toml", "line", "key"),
    [
        (entry("missing", "*"), 3, "errors.0.message"),
        (entry("missing", ".*"), 3, "errors.0.message"),
        (entry("missing", "*e*"), 3, "errors.0.message"),
        (entry("missing", "* {number}*"), 3, "errors.0.message"),
        (entry("missing", "block {numbr}"), 3, "errors.0.message"),
        (entry("missing", "gone") + '[[errors]]\nclass = "missing"\n', 5, "errors.1"),
        (entry("mising", "gone"), 2, "errors.0.class"),
        (entry("missing", "gone", "quotes_client = true"), 4, "errors.0.quotes_client"),
        (entry("missing", "gone", 'sample = { message = "it is gone" }'), 4, "errors[0].sample"),
    ],
)
def test_a_bad_entry_is_refused_with_its_file_line_and_key(toml: str, line: int, key: str) -> None:
    with pytest.raises(BadDocument, match=re.escape(f"policy.toml:{line}: {key}: ")):
        evm_guard(toml)


def test_messages_that_a_client_makes_up_do_not_displace_a_frequent_unmatched_error() -> None:
    def error(message: str) -> UnmatchedError:
        return UnmatchedError(node_id="n", code=-32000, message=message, data="")

    known = with_occurrences({}, {error("real"): 2}, Instant(1.0))
    known = with_occurrences(known, {error(f"made up {n}"): 1 for n in range(500)}, Instant(2.0))
    assert len(known) == MAX_UNMATCHED_PER_NODE
    assert known[error("real")].count == 2


@pytest.mark.parametrize(
    ("raw", "hashed"),
    [
        ("f86c" + "09" * 108, "f86c" + "09" * 108),
        ("02f9" + "AB" * 2000, "02f9" + "AB" * 2000),
        ("03c3010203", "03c3010203"),
        ("03f90107" + "c3010203" + "b90100" + "00" * 256, "03c3010203"),  # with its blobs
        ("71c0", None),  # zkSync
        ("03f9ffff00", None),
        ("02f", None),
        ("", None),
    ],
)
def test_the_hash_of_a_transaction_is_that_of_its_envelope(raw: str, hashed: str | None) -> None:
    body = json.dumps({"id": 1, "params": [f"0x{raw}"]}).encode()
    expected = "-" if hashed is None else "0x" + keccak(bytes.fromhex(hashed)).hex()
    assert evm_guard().transaction("eth_sendRawTransaction", body) == expected
    assert evm_guard().transaction("eth_sendRawTransactionSync", body) is None
