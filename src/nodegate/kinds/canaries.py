"""Canary calls: cheap calls with which the daemon tests a node. Their arguments are fixed, so no client can influence
them.

`data/canaries.toml` lists some of them. For any other cheap read, including those of kind files, the simplest valid
call is derived from the policy.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from functools import cache
from importlib import resources
from typing import Any

import msgspec

from nodegate.base.text.placeholders import Inputs, fill
from nodegate.chains import iri, rebased_grpc
from nodegate.chains.beacon import SLOTS_PER_EPOCH
from nodegate.kinds import adapter_of
from nodegate.kinds.jsonrpc import HEADERS
from nodegate.model import Node, Question, Seconds
from nodegate.policy.simplest import is_cheap_read, simplest_params, simplest_path
from nodegate.policy.values import Policy

BATCH = "batch"
"""The name that stands for batch requests in a list of methods, such as those on which a node times out."""

INDEXED_DEPTH = 32
"""Logs and receipts are requested this many blocks below the node's head: healthy nodes index new blocks late."""

GENERAL_CANARIES = 4
"""How many of a kind's most basic test calls are sent when the failing request has no test call of its own, as with a
batch."""

MAX_TIMEOUT = Seconds(10.0)
"""The cap on a canary's timeout. A working node never needs this long, even if the policy allows the method more."""

_CONSTANTS = {
    "address": "0x" + "00" * 20,
    "hash": "0x" + "00" * 32,
    "digits": "00" * 32,
    "base64": base64.b64encode(bytes(32)).decode(),
    "no_signature": "0xc0" + "00" * 95,
}

Call = str | list[Any] | dict[str, Any]
"""The variable part of a test request: its path for a REST API, or its parameters for an RPC method."""


class _Listed(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    succeeding: dict[str, Call] = {}
    answered: dict[str, Call] = {}


@dataclass(frozen=True, slots=True, kw_only=True)
class Canary:
    """A test request to which a working node responds within `timeout`. An error response passes too, unless
    `must_succeed` is set."""

    method: str
    request: Question
    timeout: Seconds
    must_succeed: bool


def methods_to_test(
    node: Node, policy: Policy, *, failing: Collection[str], hanging: Collection[str]
) -> list[str]:
    """Choose the methods whose canaries can confirm that a node returns errors for the `failing` methods, or times out
    on the `hanging` ones."""
    succeeding = list(_listed(node.kind).succeeding)
    cheap = [name for name, method in policy.methods.items() if is_cheap_read(method)]
    testable = list(dict.fromkeys((*succeeding, *cheap)))
    wanted = {*hanging, *(name for name in failing if name in succeeding)}
    if BATCH in hanging or not set(failing) <= set(succeeding):
        wanted.update(succeeding[:GENERAL_CANARIES])
    # Any call in a batch may have caused the timeout, so all cheap read methods are tested. On a paid provider that
    # would cost too much.
    if BATCH in hanging and node.paid_plan is None:
        wanted.update(cheap)
    return [name for name in testable if name in wanted]


def canary(node: Node, policy: Policy, method: str, height: int, tip: int) -> Canary:
    """Build the canary for `method`. `height` is the node's own head, which is used so that a lagging node does not
    fail the call. `tip` is the network's head, which on a beacon chain is the current slot."""
    listed = _listed(node.kind)
    rules = policy.methods.get(method, policy.unlisted)
    call = listed.succeeding.get(method, listed.answered.get(method))
    if call is not None:
        call = fill(call, _inputs(height, tip))
    elif policy.form == "rest":
        call = simplest_path(rules)
    else:
        call = simplest_params(rules)
    if isinstance(call, str):
        request = _rest_request(node, call, is_post="get" not in map(str.lower, rules.http))
    elif policy.form == "command":
        request = iri.command(node, method, call if isinstance(call, dict) else {})
    else:
        request = _rpc_request(policy, method, call)
    timeout = Seconds(min(rules.timeout, MAX_TIMEOUT))
    return Canary(method=method, request=request, timeout=timeout, must_succeed=method in listed.succeeding)


def _listed(kind: str) -> _Listed:
    return _by_kind().get(kind, _Listed())


@cache
def _by_kind() -> Mapping[str, _Listed]:
    content = (resources.files(__package__) / "data/canaries.toml").read_bytes()
    return msgspec.toml.decode(content, type=dict[str, _Listed])


def _inputs(height: int, tip: int) -> Inputs:
    return {
        **_CONSTANTS,
        "height": height,
        "indexed": hex(max(0, height - INDEXED_DEPTH)) if height else "latest",
        "slot": tip,
        "later_slot": tip + 2,
        "epoch": tip // SLOTS_PER_EPOCH,
    }


def _rpc_request(policy: Policy, method: str, params: Call) -> Question:
    # The policy may list a special case of a method (a variant) under a name that nodes do not know. Send the real
    # method's name instead.
    name = next((name for name, rules in policy.methods.items() if rules.variant == method), method)
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": name, "params": params})
    return Question(headers=HEADERS, body=body.encode(), partial=True)


def _rest_request(node: Node, path: str, *, is_post: bool) -> Question:
    if adapter_of(node.kind).traffic.grpc:
        return rebased_grpc.request(path, b"")
    if is_post:
        return Question(path=path, headers=HEADERS, body=b"[]", partial=True)
    return Question(method="GET", path=path, headers={"Accept": "application/json"}, partial=True)
