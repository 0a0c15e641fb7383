"""The calls of a JSON-RPC body against the policy: one, or a batch of them. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from guard.reference.arguments import (
    asked_for,
    ends_beyond,
    in_both_forms,
    is_wide,
    lane_of_past,
    lane_of_search,
    may_have_gaps,
    names_hash,
    names_other_block,
    price,
    reads_finality,
    reads_pending_nonce,
    with_hex_heights,
)
from guard.reference.refusal import Refusal
from guard.reference.strictjson import ESCAPED, LARGE, JsonFault, Opaque, Value, parse
from nodegate.haproxy.contract.decision import Route
from nodegate.haproxy.contract.limits import MAX_BUFFERED_BODY_BYTES, MAX_PART_CALLS, MAX_WHOLE_CALLS
from nodegate.model import Heights
from nodegate.policy.values import UNLISTED, Method, Policy

MAX_ID = 1024
"""Bytes of an id that is a string: it is echoed in each response."""

_MEMBERS = frozenset({"jsonrpc", "id", "method", "params"})
_PLAIN_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.:-]{0,63}")


class Call(NamedTuple):
    """One call that the policy lets through: the method's name in the policy, its rules, the price in units, the name
    as it was sent (None for one that could mean something to a log or a page), whether its response is not to be
    served again although those of its method are, the lane of the nodes that have what it reads, None where all do, and
    the relay's handler for it."""

    name: str
    method: Method
    cost: int
    asked: str | None
    uncached: bool = False
    lane: str | None = None
    route: Route = Route.NODE
    alone: bool = False
    is_pending_nonce: bool = False

    @property
    def stays(self) -> bool:
        """Whether it may go to a node together with others."""
        return self.method.batchable and self.route is Route.NODE and not self.alone


class Calls(NamedTuple):
    """The calls of one request, each validated separately. `together`: they may go to a node as they came."""

    validated: Sequence[Call | Refusal]
    together: bool = True


def read_json(policy: Policy, body: bytes) -> tuple[Value, int]:
    """`strictjson.parse` within the policy's bounds. Raises Refusal."""
    try:
        return parse(body, max_depth=policy.body.max_depth, max_values=policy.body.max_values)
    except JsonFault as fault:
        bounds = {"json-depth": policy.body.max_depth, "json-values": policy.body.max_values}
        raise Refusal(fault.rule, str(bounds.get(fault.rule, ""))) from fault


def call_of(policy: Policy, value: Value, heights: Heights) -> Call:
    """The one call that `value` is. Raises Refusal."""
    if not isinstance(value, dict):
        raise Refusal("json-shape")
    # Nodes ignore members that they do not know, but some read names in any case of letters.
    if any(name not in _MEMBERS and name.lower() in _MEMBERS for name in value):
        raise Refusal("rpc-member")
    is_version_2 = value.get("jsonrpc") == b"2.0"
    is_version_1 = value.get("jsonrpc", b"1.0") in (b"1.0", b"1.1")
    if not is_version_2 and not (is_version_1 and policy.body.jsonrpc_1):
        raise Refusal("rpc-version")
    notification = is_version_2 and "id" not in value and isinstance(value.get("method"), bytes)
    has_id = _id_fits(value["id"]) if "id" in value else policy.body.jsonrpc_1
    if not notification and not has_id:
        raise Refusal("rpc-id")
    name, method, asked = find_method(policy, value.get("method"))
    params = value.get("params")
    if params is None:
        params = []
    if not isinstance(params, list) and not (policy.body.named_params and isinstance(params, dict)):
        raise Refusal("rpc-params", method=asked)
    if isinstance(params, dict) and params and not method.takes_names:
        raise Refusal("rpc-params", method=asked)
    params = in_both_forms(method, params)
    with asked_for(asked):
        cost = price(name, method, params, own=None, heights=heights)
        if method.variant is not None and _fits(method.variant, policy, params, heights):
            name = method.variant
            method = policy.methods[name]
            admit(method, asked)
            cost = price(name, method, params, own=None, heights=heights)
        uncached = notification or method.quorum > 1 or names_other_block(method, params)
        if method.search_height is not None:
            lane = lane_of_search(method, params, heights)
        else:
            params = with_hex_heights(method, params) if policy.chain.is_decimal else params
            lane = lane_of_past(method, params, heights)
        lane = lane and (policy.old_lane(name, method) or lane)
        route = _route(name, method, params, heights, notification=notification)
        may_be_pruned = (
            lane is not None and name in policy.hash_lookups and names_hash(method, params, heights)
        )
        alone = may_be_pruned or name in policy.variants or ends_beyond(method, params, heights)
        alone = alone or may_have_gaps(method, params)
        is_pending_nonce = reads_pending_nonce(method, params, heights)
        return Call(name, method, cost, asked, uncached, lane, route, alone, is_pending_nonce)


def _fits(name: str, policy: Policy, params: Value, heights: Heights) -> bool:
    try:
        price(name, policy.methods[name], params, own=None, heights=heights)
    except Refusal:
        return False
    return True


def _route(name: str, method: Method, params: Value, heights: Heights, *, notification: bool) -> Route:
    if method.quorum > 1 and not notification:
        return Route.QUORUM
    if method.nodes > 1:
        return Route.BROADCAST
    if notification:
        return Route.NOTIFICATION
    if is_wide(name, method, params, heights):
        return Route.BLOCK_RANGE
    return Route.FINALITY if reads_finality(method, params, heights) else Route.NODE


def batch_of(policy: Policy, items: list[Value], heights: Heights, size: int) -> Calls:
    """The calls of a batch of `size` bytes, each validated separately. Raises Refusal if the batch as a whole is invalid."""
    if policy.body.max_batch == 0:
        raise Refusal("batch-forbidden")
    if not items:
        raise Refusal("batch-empty")
    if len(items) > policy.body.max_batch:
        raise Refusal("batch-size", str(policy.body.max_batch))
    most = int(policy.body.split_batches)  # 0: any number
    splits_nonces = size > MAX_BUFFERED_BODY_BYTES and len(items) <= MAX_PART_CALLS
    if len(items) == 1:
        call = call_of(policy, items[0], heights)
        return Calls(
            (call,), together=most != 1 and call.stays and not (splits_nonces and call.is_pending_nonce)
        )
    validated = tuple(_validate_call(policy, item, heights) for item in items)
    # What is refused, or counted or limited by itself, goes alone.
    staying = [call for call in validated if isinstance(call, Call) and call.stays]
    needed_nodes = {
        call.name if call.is_pending_nonce else call.lane or call.method.feature for call in staying
    }
    stay = len(staying) == len(validated) and len(needed_nodes) == 1
    stay = stay and not (splits_nonces and staying[0].is_pending_nonce)
    return Calls(validated, together=stay and len(items) <= (most or MAX_WHOLE_CALLS))


def refuse_large(items: Sequence[Value], large: int) -> None:
    """Raise Refusal unless all `large` integers beyond 2**53 are ids: nodes read them with different precision, and
    only ids are never counted with."""
    if large != sum(isinstance(item, dict) and item.get("id") is LARGE for item in items):
        raise Refusal("json-number")


def find_method(policy: Policy, value: Value) -> tuple[str, Method, str | None]:
    """The method that `value` names: its name in the policy, its rules, and the name as it was asked for, None for
    one that could mean something to a log or a page. Raises Refusal for one that is not open."""
    if value == ESCAPED:
        raise Refusal("json-escape")
    if not isinstance(value, bytes):
        raise Refusal("method-missing")
    name = value.decode("utf-8")
    asked = name if _PLAIN_NAME.fullmatch(name) else None
    method = policy.methods.get(name)
    if method is None:
        # Some nodes read names in either case: a variant of a listed name must not slip past its rules.
        if policy.default == "deny" or any(_folded(name) == _folded(known) for known in policy.methods):
            raise Refusal("method-unknown", asked or "asked for", method=asked)
        name = UNLISTED
        method = policy.unlisted
    if name in policy.variants:
        raise Refusal("method-unknown", name, method=asked)
    admit(method, asked)
    return name, method, asked


def admit(method: Method, asked: str | None) -> None:
    """Raise Refusal for a closed method. Restricted ones count as closed: see `clients.policy_for`."""
    if method.deny or method.restricted:
        rule = "method-denied" if method.deny else "method-restricted"
        raise Refusal(rule, asked or "asked for", method=asked)


def _validate_call(policy: Policy, item: Value, heights: Heights) -> Call | Refusal:
    try:
        return call_of(policy, item, heights)
    except Refusal as refusal:
        return refusal


def _id_fits(value: Value) -> bool:
    if isinstance(value, bytes):
        return len(value) <= MAX_ID
    return (
        value is None or isinstance(value, Opaque) or (isinstance(value, int) and not isinstance(value, bool))
    )


def _folded(name: str) -> bytes:
    return name.encode().lower()
