"""The access rules that a companion pool inherits from its primary pool. Pure.

A companion pool is derived from another pool, to serve the gRPC API of the same nodes. It inherits these rules so that
restricting access to one API restricts both.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from nodegate.base.documents import Document
from nodegate.model.companions import companion_facts
from nodegate.policy.values import Policy

_ACCESS_RULES = {
    "client": ("allowed", "denied", "trusted", "trusted_proxies", "key_required"),
    "cors": ("origins",),
    "head": ("user_agents_denied",),
}

_FORMAT_HEADERS = ("accept", "content-")
"""Name prefixes of headers that describe one API's format. Rules for them are not inherited."""


def access_rules(document: Document | None) -> dict[str, Any]:
    """Extract the rules that a pool's gRPC API inherits from an operator's valid policy document: who may send
    requests, how many, and whether payments are allowed. API keys that are limited to certain methods are left out,
    because those methods belong to one API."""
    data = document.data if document else {}
    rules = {
        table: {name: data[table][name] for name in names if name in data.get(table, {})}
        for table, names in _ACCESS_RULES.items()
    }
    rules["budget"] = dict(data.get("budget", {}))
    counterparts = companion_facts().counterparts
    rules["methods"] = {
        counterparts[name]: limits
        for name, method in _tables(data, "methods")
        if name in counterparts
        and (limits := {key: method[key] for key in ("deny", "restricted") if key in method})
    }
    head = data.get("head", {})
    if headers := {
        name: rule for name, rule in _tables(head, "headers") if not name.lower().startswith(_FORMAT_HEADERS)
    }:
        rules["head"]["headers"] = headers
    # The pool's main API does not accept the path `/`, so a secret path protects it. gRPC clients cannot send such a
    # path, so require an API key instead.
    if "/" not in head.get("paths", ["/"]):
        rules["client"]["key_required"] = True
    rules["keys"] = {
        name: {setting: value for setting, value in key.items() if setting != "quorum"}
        for name, key in _tables(data, "keys")
        if "methods" not in key
    }
    return {table: values for table, values in rules.items() if values}


def with_inherited(own: Document | None, rules: Mapping[str, Any], policy: Policy) -> Document | None:
    """Return the operator's policy document for a derived gRPC pool (`own`), extended by the inherited access `rules`
    that it does not set itself. `policy` is the result of `own` alone."""
    if not rules:
        return own
    # A budget's windows belong together, and one that is left out has no limit.
    if own is not None and "budget" in own.data:
        rules = {table: values for table, values in rules.items() if table != "budget"}
    rules = {**rules, "methods": _with_affordable_costs(rules, policy)}
    if own is None:
        return Document(file="inherited rules", data=dict(rules), lines={})
    tables = {table: {**values, **own.data.get(table, {})} for table, values in rules.items()}
    for name, limits in rules["methods"].items():
        tables["methods"][name] = {**limits, **tables["methods"][name]}
    return replace(own, data={**own.data, **tables})


def _with_affordable_costs(rules: Mapping[str, Any], policy: Policy) -> dict[str, Any]:
    """Return the inherited methods' tables. A method that costs more than the inherited budget costs all of it instead,
    because it would otherwise never be allowed."""
    methods = dict(rules.get("methods", {}))
    budget = rules.get("budget", {})
    limit = min((budget[window] for window in ("per_10s", "per_1m") if budget.get(window)), default=None)
    for name, method in policy.methods.items():
        if limit is not None and method.cost.base > limit:
            methods[name] = {**methods.get(name, {}), "cost": limit}
    return methods


def _tables(data: Mapping[str, Any], key: str) -> list[tuple[str, Mapping[str, Any]]]:
    return [(name, table) for name, table in data.get(key, {}).items() if isinstance(table, Mapping)]
