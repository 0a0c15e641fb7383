"""Requests and policy documents for `verdicts.py` to record: one request per shipped method, and those listed here."""

from __future__ import annotations

import json
import tomllib
from collections.abc import Iterator
from typing import Any, NamedTuple

from guard.cases import cases
from nodegate.kinds.policies import default_document
from nodegate.policy.patterns import Atom, parse_path, parse_pattern
from nodegate.policy.values import ArgRule, ItemRule, Method, Policy, key_hash

KINDS = (
    "beacon",
    "bitcoin",
    "cometbft",
    "evm",
    "hornet",
    "http",
    "iri",
    "rebased",
    "rebased-graphql",
    "rebased-grpc",
)
MAX_BODY_BYTES = 1000


class Request(NamedTuple):
    verb: str
    target: str
    body: str = ""
    content_type: str = "application/json"


def _rpc(method: str, *params: object) -> Request:
    return Request("POST", "/", json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}))


def _trace(**options: object) -> Request:
    return _rpc("debug_traceCall", {"to": "0x" + "ab" * 20}, "latest", options)


_PROGRAM = "{result:function(){return 1},fault:function(){}}"
_BEACON_POSTS = """
    v1/validator/aggregate_and_proofs v2/validator/aggregate_and_proofs v1/validator/contribution_and_proofs
    v1/validator/proposer_preferences v1/validator/prepare_beacon_proposer v1/validator/register_validator
    v1/validator/beacon_committee_subscriptions v1/validator/sync_committee_subscriptions
    v1/validator/beacon_committee_selections v1/validator/sync_committee_selections v1/validator/duties/attester/1
    v1/validator/duties/sync/1 v1/validator/liveness/1 v2/beacon/pool/attestations v1/beacon/pool/sync_committees
    v1/beacon/pool/voluntary_exits v2/beacon/blocks v2/beacon/blinded_blocks v1/beacon/states/head/validators
    v1/beacon/states/head/validator_balances v1/beacon/rewards/attestations/1
"""
_BEACON_GETS = """
    v1/validator/duties/proposer/1 v3/validator/blocks/1?randao_reveal=0x00 v1/validator/attestation_data?slot=1
    v2/validator/aggregate_attestation?slot=1 v1/validator/sync_committee_contribution?slot=1 v1/beacon/deposit_snapshot
    v1/beacon/states/head/fork v1/beacon/states/head/finality_checkpoints v1/beacon/states/head/validators?id=1
    v1/beacon/blocks/head/root v1/config/spec v1/node/syncing v1/node/version v1/node/peer_count v1/events?topics=head
    v1/debug/fork_choice v2/debug/beacon/heads v1/debug/beacon/data_column_sidecars/head
    v1/beacon/headers?apikey=for-the-node
"""
_REQUESTS = {
    "beacon": [
        *(Request("POST", f"/eth/{path}", "[]") for path in _BEACON_POSTS.split()),
        *(Request("GET", f"/eth/{path}") for path in _BEACON_GETS.split()),
    ],
    "evm": [
        _trace(tracer="callTracer", timeout="120s", tracerConfig={"onlyTopCall": True, "withLog": True}),
        _trace(tracer="prestateTracer", timeout="1h", tracerConfig={"diffMode": True}),
        _trace(disableStorage=True, enableMemory=True, timeout="500ms"),
        _trace(tracer="stylusTracer"),
        _trace(tracer="ownTracer"),
        _trace(tracer=_PROGRAM),
        _trace(tracer="muxTracer", tracerConfig={"callTracer": {}}),
        _trace(tracer="muxTracer", tracerConfig={_PROGRAM: {}}),
        _rpc("eth_getLogs", {"fromBlock": "0x1", "toBlock": "0x2000", "topics": [None, ["0x" + "11" * 32]]}),
        _rpc("eth_newFilter", {"fromBlock": "0x1", "toBlock": "latest"}),
        _rpc("eth_subscribe", "logs", {"address": "0x" + "ab" * 20}),
        _rpc("eth_subscribe", "newPendingTransactions", True),
        _rpc("eth_call", {"to": "0x" + "ab" * 20}, {"blockHash": "0x" + "11" * 32}, {}),
        _rpc("own_status"),
        _rpc("own_search"),
        _rpc("own_submit", "AA=="),
    ],
}

_OWN_METHODS = """
[methods.own_status]
idempotent = true
small = true

[methods.own_search]
idempotent = true
history = true
partial = { texts = ["not kept"], index_texts = ["no index"], current = true }

[methods.own_submit]
class = "write"
batch = false
resend = true
transaction_hash = "cometbft"
transaction_result = { hash = "{hash}" }
args.0.type = "string"
"""

_DOCUMENTS = {
    "beacon": {
        "validator_writes denied": "methods.validator_writes.deny = true",
        "added route": 'methods.snapshot.path = "/eth/v1/beacon/deposit_snapshot"',
    },
    "evm": {
        "tracer pattern": 'methods.debug_traceCall.args."2.tracer".pattern = "[A-Za-z]+"',
        "tracer list": 'methods.debug_traceCall.args."2.tracer".one_of = ["ownTracer"]',
        "trace timeout": 'methods.debug_traceCall.args."2.timeout".max = 300',
        "unlimited trace timeout": 'methods.debug_traceCall.args."2.timeout".unset = ["max"]',
        "unlisted allowed": 'default = "allow"',
        "own methods": _OWN_METHODS,
    },
}


def documents(policy: Policy) -> dict[str, dict[str, Any]]:
    """Operators' documents for a shipped policy, by name. In `keys`, each method's name is the secret of a key for it."""
    keys = {name: {"hash": key_hash(name.encode()), "methods": [name]} for name in policy.methods}
    return {
        "shipped": {},
        "copy of shipped": dict(default_document(policy.kind).data),
        "keys": {"client": {"key_required": True}, "keys": keys},
        "all denied": {"methods": {name: {"deny": True} for name in policy.methods}},
        "own limits": {"methods": {name: {"cost": 7, "timeout": 3} for name in policy.methods}},
        **{name: tomllib.loads(toml) for name, toml in _DOCUMENTS.get(policy.kind, {}).items()},
    }


def requests(policy: Policy) -> Iterator[Request]:
    yield from _REQUESTS.get(policy.kind, ())
    for case in cases():
        if case.kind == policy.kind and len(case.body) <= MAX_BODY_BYTES and case.body.isascii():
            yield Request("POST", "/", case.body.decode())
    for name, method in policy.methods.items():
        if policy.form == "rest":
            yield from _rest_requests(method)
            continue
        arguments = {path: _argument(rule) for path, rule in method.args.items() if _is_needed(method, path)}
        if policy.form == "command":
            yield Request("POST", "/", json.dumps({"command": name, **arguments}))
        elif not all(map(str.isdigit, arguments)):
            yield Request(
                "POST", "/", json.dumps({"jsonrpc": "2.0", "id": 1, "method": name, "params": arguments})
            )
        else:
            count = max(map(int, arguments), default=-1) + 1
            yield _rpc(name, *(arguments.get(str(position)) for position in range(count)))


def _rest_requests(method: Method) -> Iterator[Request]:
    segments = parse_path(method.path or "/").segments
    target = "/" + "/".join(each.literal or _matching(each.atoms or ()) or "1" for each in segments)
    for verb in method.http:
        yield Request(verb.upper(), target, "{}" if verb == "post" else "", *method.types[:1])


def _is_needed(method: Method, path: str) -> bool:
    return "." not in path and (method.args[path].required or path in method.any_of[:1])


def _argument(rule: ArgRule) -> object:
    if rule.one_of:
        return rule.one_of[0]
    if rule.type == "array":
        return [_item(rule.items or ItemRule())] * (rule.min_items or 1)
    if rule.type == "integer":
        return rule.min or 1
    return _item(rule)


def _item(rule: ItemRule) -> object:
    if rule.pattern is not None:
        return _matching(parse_pattern(rule.pattern))
    return {"integer": 1, "boolean": False, "object": {}, "array": []}.get(rule.type, "0x1")


def _matching(atoms: tuple[Atom, ...]) -> str:
    return "".join(chr(max(atom.chars)) * max(atom.least, 1) for atom in atoms)
