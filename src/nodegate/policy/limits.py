"""Explains the rule that refused a request: its limit, the policy key to change, and a remedy. Pure.

It covers the guard's validation rules, and those enforced outside the guard, such as rate limits and timeouts.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import ip_network
from operator import attrgetter
from typing import Any

import tomlkit

from nodegate.base.net.addresses import limit_key_of
from nodegate.policy.difference import format_rate
from nodegate.policy.reasons import LIMITS, RULES, describe_range
from nodegate.policy.values import ClassLimits, Method, Policy


@dataclass(frozen=True, slots=True, kw_only=True)
class Limit:
    """An explanation of the rule that refused a request."""

    text: str | None
    """The rule and its limit in words; None if that would only repeat the refusal's message."""
    key: str | None = None
    """The policy key that changes the limit, if there is one."""


def limit_of(policy: Policy, rule: str, *, method: str | None, key: str | None) -> Limit | None:
    """Describe the rule that refused or failed a call of `method`; None for an unknown rule. `key` is the name of the
    client's API key."""
    if rule in GATEWAY_RULES:
        name = method or "the method"
        return _gateway_limit(policy, rule, name, policy.method(name), key)
    if rule.startswith("provider-"):
        return Limit(
            text="the providers of all eligible nodes are at their limits: see their `[nodes.provider]`"
        )
    if rule not in RULES:
        return None
    policy_key = RULES[rule].key.replace("METHOD", method or "METHOD")
    return Limit(text=_describe(policy, rule, method), key=policy_key or None)


def _describe(policy: Policy, rule: str, method: str | None) -> str | None:
    text = RULES[rule].text
    key = RULES[rule].key
    called = policy.methods.get(method or "")
    if rule == "range-size" and called is not None and called.range is not None:
        return describe_range(method or "", called.range.max)
    if rule in {"old-state", "old-blocks", "old-receipts"}:
        return "no node has that data any more; `nodegate nodes show` lists each node's history"
    if rule == "cost-over-limit":
        return "a request may cost no more than the client's whole rate limit, which an API key can override"
    if text == "{}":
        return f"an argument of {method or 'the method'} violates its rules"
    if key.startswith(("head.max_", "body.max_")):
        return text.replace("{}", str(attrgetter(key)(policy)))
    about = method if rule.startswith(("method-", "key-", "batch-", "arg-", "range-")) else None
    if "{}" in text and about is None:
        return None
    return text.replace("{}", about or "")


def _gateway_limit(policy: Policy, rule: str, name: str, method: Method, key: str | None) -> Limit:
    """Describe a rule that is enforced outside the guard, such as a rate limit or timeout.

    - `name`: the method's name.
    - `key`: the name of the client's API key.
    """
    who = f"the key {key}" if key is not None else "one client"
    match rule:
        case "banned":
            after = policy.budget.ban_after
            seconds = policy.budget.ban_seconds
            text = f"{after} refusals within a minute ban a client for {seconds} s; operators ban with `nodegate clients ban`"
            return Limit(text=text, key="budget.ban_after")
        case "concurrent":
            text = f"{who} may have {policy.client.max_in_flight} requests in flight"
            return Limit(text=text, key="client.max_concurrent")
        case "connections":
            count = policy.client.max_connections
            limit = (
                f"{count} connections at once"
                if count is not None
                else "as many connections as capacity allows"
            )
            return Limit(text=f"{who} may have {limit}", key="client.max_connections")
        case "budget-10s" | "budget-1m":
            field, window = ("per_10s", "10 s") if rule == "budget-10s" else ("per_1m", "1 min")
            units = getattr(policy.budget_of(key), field)
            text = f"{who} may spend {units} units in {window}"
            # The limit has been removed from the policy since the request was refused.
            if units is None:
                text = f"{who} currently has no budget limit for {window}"
            stored = f"{who} has the rate limit that `nodegate keys show {key}` shows"
            own = Limit(text=text, key=f"{f'keys.{key}' if key else 'budget'}.{field}")
            return own if key is None or key in policy.keys else Limit(text=stored)
        case "rate":
            text = f"rate limit of {name} for {who}: {format_rate(method.rate)}"
            return Limit(text=text, key=f"methods.{name}.rate")
        case "rate-overall":
            text = f"rate limit of {name} for all clients together: {format_rate(method.rate_overall)}"
            return Limit(text=text, key=f"methods.{name}.rate_overall")
        case "queue":
            count = policy.lane_concurrency(method)
            wait = policy.classes.get(method.class_, ClassLimits()).queue_timeout
            slots = f"{count} at once per node" if count is not None else "as many as the node's maxconn"
            policy_key = f"methods.{name}" if method.concurrency is not None else f"classes.{method.class_}"
            text = f"the lane {policy.lane(name, method)} holds {slots}; others wait {wait:g} s at most"
            return Limit(text=text, key=f"{policy_key}.concurrency")
        case "timeout":
            return Limit(
                text=f"a node has {method.timeout:g} s to respond to {name}", key=f"methods.{name}.timeout"
            )
    return Limit(text=_RULES_WITHOUT_SETTING[rule])


_RULES_WITHOUT_SETTING = {
    "address-10s": "one address has used its share of the API key; `nodegate keys set NAME --address-per-10s` changes it",
    "address-1m": "one address has used its share of the API key; `nodegate keys set NAME --address-per-1m` changes it",
    "key-quota-day": "the API key's daily quota is used up; `nodegate keys set NAME --per-day` changes it",
    "key-quota-month": "the API key's monthly quota is used up; `nodegate keys set NAME --per-month` changes it",
    "key-quota-size": "the request has more calls or units than a whole quota of its API key; `nodegate keys show NAME` has them",
    "open-requests": "the address had too many requests open; more memory or a higher gateway.maxconn allows more",
    "pool-closed": "the pool's policy cannot be loaded; `nodegate status` shows why",
    "no-node": "no node of the pool is serving; `nodegate nodes list` shows why",
    "block-unavailable": "no node had a block that the call needs, or all of its logs, within about 2 s",
    "node-failed": "the node sent no valid response, and the call could not be retried on another node",
}

GATEWAY_RULES = frozenset({*LIMITS, "connections", "queue", "timeout", *_RULES_WITHOUT_SETTING})


CLOSED_METHOD_RULES = frozenset({"method-denied", "method-unknown"})
"""The rules that refuse a call because the policy does not allow its method."""
CLIENT_RULES = frozenset(
    {"banned", "budget-10s", "budget-1m", "concurrent", "network-denied", "network-not-allowed", "rate"}
)
"""The refusals that an operator can lift for one client by adding its address to the policy's `client.trusted`."""


def remedy(policy: Policy, rule: str, *, method: str | None, client: str) -> Mapping[str, Any] | None:
    """Suggest a policy change that would allow a refused request, as a fragment of a policy document: it allows the
    method, or exempts the client from limits. Return None if neither applies.

    - `rule`: the name of the rule that refused the request.
    - `client`: the client's IP address; for IPv6, the first address of its /64.
    """
    if rule in CLOSED_METHOD_RULES and method:
        known = policy.methods.get(method)
        if known is not None and known.class_ == "admin":
            # No policy may open an admin method to everybody.
            return None
        opened: dict[str, Any] = {"deny": False}
        if known is None or not known.args:
            # The policy has no rules for the method's arguments yet, so it would refuse any call that has arguments.
            opened["unknown_args"] = "allow"
        return {"methods": {method: opened}}
    if rule in CLIENT_RULES:
        try:
            network = ip_network(limit_key_of(client))
        except ValueError:
            # The client is an API key, not an address, so adding it to the exempt networks is no remedy.
            return None
        return {"client": {"trusted": [*policy.client.trusted, str(network)]}}
    return None


def with_values(text: str, values: Mapping[str, Any]) -> str:
    """Set `values` in a TOML document, preserving comments and everything else."""
    document = tomlkit.parse(text)
    _set(document, values)
    return tomlkit.dumps(document)


def _set(table: Any, values: Mapping[str, Any]) -> None:
    for name, value in values.items():
        if not isinstance(value, Mapping):
            table[name] = value
            continue
        if not isinstance(table.get(name), Mapping):
            table[name] = tomlkit.table(
                is_super_table=all(isinstance(each, Mapping) for each in value.values())
            )
        _set(table[name], value)
