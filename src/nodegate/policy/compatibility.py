"""Keeps an operator's policy document working when a release changes the shipped policy beneath it. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from nodegate.policy.check import covers
from nodegate.policy.document import UNSET, merge
from nodegate.policy.patterns import parse_path
from nodegate.policy.values import Method, Policy

_NOT_INHERITED = frozenset({"path", "restricted", "part_of", UNSET})
"""The policy keys that are not passed on when a nodegate release splits a new method off a shipped one (`part_of`). The
operator's overrides of all other keys of the old method apply to the new method too."""


def adapt_shipped(shipped: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    """Return the shipped policy document, adjusted so that the operator's document (`own`) keeps its meaning when
    merged over it."""
    methods = dict(_table(shipped, "methods"))
    for name, overrides in _table(own, "methods").items():
        if name not in methods or not isinstance(overrides, Mapping):
            continue
        methods[name] = _without_failover(_without_replaced_options(methods[name], overrides), overrides)
        if "cache" in overrides:  # a `cache` of 0, which disables caching, counts too
            methods[name] = merge(methods[name], {UNSET: ["epoch_cache"]})
        parts = [part for part, table in methods.items() if table.get("part_of") == name]
        has_same_path = overrides.get("path") in (None, methods[name].get("path"))
        if has_same_path and not any(_names_method(own, part) for part in parts):
            # A method split off from a subscription is only another path to the same subscription, so it must inherit
            # `restricted` too.
            skipped = _NOT_INHERITED - {"restricted"} if methods[name].get("subscription") else _NOT_INHERITED
            inherited = {key: value for key, value in overrides.items() if key not in skipped}
            methods |= {part: merge(_without_failover(methods[part], inherited), inherited) for part in parts}
    return {**shipped, "methods": methods}


def without_unwanted_subscriptions(shipped: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    """Return a shipped REST policy without its subscriptions if the operator's document (`own`) has rules for routes or
    WebSockets, and does not opt in to subscriptions. The document opts in to all of them by having a table without
    `path` for any one of them.

    The operator's rules may predate the shipped subscriptions. These would then bypass a restriction, or take over a
    path whose WebSockets the operator passes to the nodes unvalidated (a tunnel).
    """
    own_methods = _table(own, "methods")
    if shipped.get("form") != "rest" or not (own_methods or "websocket" in _table(own, "head")):
        return dict(shipped)
    methods = _table(shipped, "methods")
    subscriptions = {name for name, table in methods.items() if table.get("subscription")}
    if any(name in own_methods and "path" not in _table(own_methods, name) for name in subscriptions):
        return dict(shipped)
    return {**shipped, "methods": {name: methods[name] for name in methods if name not in subscriptions}}


def without_closed_receipts(shipped: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    """Return a shipped policy without the subscription `transactionReceipts`, if the operator's document (`own`) denies
    or restricts `eth_getBlockReceipts`, which returns the same data. The operator can still allow that subscription by
    listing it."""
    types = _table(shipped, "methods", "eth_subscribe", "args", "0").get("one_of")
    overrides = _table(own, "methods", "eth_getBlockReceipts")
    if not types or not (overrides.get("deny") or overrides.get("restricted")):
        return dict(shipped)
    others = [each for each in types if each != "transactionReceipts"]
    return merge(shipped, {"methods": {"eth_subscribe": {"args": {"0": {"one_of": others}}}}})


def _without_replaced_options(method: Mapping[str, Any], overrides: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a method's shipped settings, with `one_of` (the list of allowed strings) removed from each argument for
    which the operator's `overrides` set a `pattern`. Otherwise both rules would apply, and refuse strings that the
    operator means to allow."""
    own_args = _table(overrides, "args")
    replaced = {
        path: {UNSET: ["one_of"]} for path in _table(method, "args") if "pattern" in _table(own_args, path)
    }
    if not replaced:
        return method
    return merge(method, {"args": replaced})


def _without_failover(method: Mapping[str, Any], overrides: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a shipped method's settings without the retries and broadcasts that contradict the operator's overrides.
    For example, `idempotent = false` removes the shipped `retry_statuses`."""
    if overrides.get("idempotent") is False:
        method = merge(method, {UNSET: ["retry_statuses"]})
    if overrides.get("feature_only") is True:
        method = merge(method, {UNSET: ["nodes" if "path" in method else "history"]})
    return method


def _names_method(own: Mapping[str, Any], name: str) -> bool:
    """True if the operator's policy document (`own`) has a table for the method, or lists it in an API key's
    allowlist."""
    keys = _table(own, "keys")
    allowlists = [_table(keys, key).get("methods") for key in keys]
    return name in _table(own, "methods") or any(
        isinstance(each, list) and name in each for each in allowlists
    )


def _table(data: Mapping[str, Any], *path: str) -> Mapping[str, Any]:
    """The table at this path of keys; empty if there is none."""
    for key in path:
        value = data.get(key)
        data = value if isinstance(value, Mapping) else {}
    return data


def prefer_own_routes(policy: Policy, shipped: Mapping[str, Any], own: Mapping[str, Any]) -> Policy:
    """Reorder a policy's REST methods so that those added by the operator's document (`own`) match before unrestricted
    shipped methods that cover the same paths.

    If a new nodegate release ships a route that the operator has added already, this keeps the operator's rules in
    effect. A shipped method that could no longer match any request is dropped.
    """
    if policy.form != "rest":
        return policy
    replaceable = _replaceable(policy, own)
    order = list(policy.methods)
    for name in policy.methods:
        if name in _table(shipped, "methods"):
            continue
        added = policy.methods[name]
        shadowing = [each for each in order if each in replaceable and _shadows(policy.methods[each], added)]
        if not shadowing:
            continue
        order.remove(name)
        order.insert(order.index(shadowing[0]), name)
        order = [each for each in order if each not in shadowing or not _shadows(added, policy.methods[each])]
    return policy.model_copy(update={"methods": {name: policy.methods[name] for name in order}})


def _replaceable(policy: Policy, own: Mapping[str, Any]) -> Collection[str]:
    """Return the shipped REST methods that an operator's route may replace: they restrict no access, and neither the
    operator's document nor another method refers to them."""
    by_body = {method.without_pow for method in policy.methods.values()}
    return {
        name
        for name, method in policy.methods.items()
        if not (method.deny or method.restricted or method.token or method.without_pow)
        and name not in by_body
        and not _names_method(own, name)
    }


def _shadows(wide: Method, narrow: Method) -> bool:
    has_paths = covers(parse_path(wide.path or "/"), parse_path(narrow.path or "/"))
    return has_paths and set(narrow.http) <= set(wide.http)
