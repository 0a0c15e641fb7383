"""Canary calls: cheap calls with which the daemon tests a node. Their arguments are fixed, so no client can influence
them.

The table `canaries` of a kind's `facts.toml` lists some of them, by the method's name in the policy. For any other
cheap read, including those of kind files, the simplest valid call is derived from the policy.

In a listed call, {height} is the node's head, and {indexed} a block a little below it, in hex. {slot}, {later_slot} and
{epoch} follow the network's head. {address} is 20 zero bytes, and {hash} 32; {digits} is the latter without 0x, and
{base64} in that encoding. {no_signature} is the BLS point at infinity.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Collection
from dataclasses import dataclass
from functools import cache
from typing import Any

import msgspec

from nodegate.base.chains import facts_of
from nodegate.base.text.placeholders import Inputs, fill
from nodegate.kinds import adapter_of, single_question
from nodegate.kinds.jsonrpc import HEADERS
from nodegate.kinds.protobuf import grpc_request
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
    """Every working node serves these, however much it has pruned. The most general come first."""
    answered: dict[str, Call] = {}
    """A node may return "not found", so only a timeout counts. A cheap read needs an entry only if the policy's `args`
    and `path` do not describe a call that a node would look up."""
    slots_per_epoch: int = 1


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
        call = fill(call, _inputs(height, tip, listed.slots_per_epoch))
    elif policy.form == "rest":
        call = simplest_path(rules)
    else:
        call = simplest_params(rules)
    if isinstance(call, str):
        request = _rest_request(node, call, is_post="get" not in map(str.lower, rules.http))
    elif policy.form == "command":
        request = _command(node, method, call if isinstance(call, dict) else {})
    else:
        request = _rpc_request(policy, method, call)
    timeout = Seconds(min(rules.timeout, MAX_TIMEOUT))
    return Canary(method=method, request=request, timeout=timeout, must_succeed=method in listed.succeeding)


@cache
def _listed(kind: str) -> _Listed:
    return facts_of(kind, "canaries", _Listed, _Listed())


def _inputs(height: int, tip: int, slots_per_epoch: int) -> Inputs:
    return {
        **_CONSTANTS,
        "height": height,
        "indexed": hex(max(0, height - INDEXED_DEPTH)) if height else "latest",
        "slot": tip,
        "later_slot": tip + 2,
        "epoch": tip // slots_per_epoch,
    }


def _rpc_request(policy: Policy, method: str, params: Call) -> Question:
    # The policy may list a special case of a method (a variant) under a name that nodes do not know. Send the real
    # method's name instead.
    name = next((name for name, rules in policy.methods.items() if rules.variant == method), method)
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": name, "params": params})
    return Question(headers=HEADERS, body=body.encode(), partial=True)


def _command(node: Node, name: str, arguments: dict[str, Any]) -> Question:
    # A node of such an API refuses a command without the headers that its probe has, such as the API's version.
    probe = single_question(adapter_of(node.kind), node)
    body = json.dumps({"command": name, **arguments})
    return Question(headers=probe.headers if probe else HEADERS, body=body.encode())


def _rest_request(node: Node, path: str, *, is_post: bool) -> Question:
    if adapter_of(node.kind).traffic.grpc:
        return grpc_request(path, b"")
    if is_post:
        return Question(path=path, headers=HEADERS, body=b"[]", partial=True)
    return Question(method="GET", path=path, headers={"Accept": "application/json"}, partial=True)
