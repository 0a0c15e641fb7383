"""Policies as tables and as JSON."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from rich.table import Table
from rich.text import Text

from nodegate.cli.policy.sources import ResolvedPolicy
from nodegate.cli.shared.output import Columns, Listing, cell, console, note, number
from nodegate.policy.active import PolicyRevision
from nodegate.policy.difference import format_client_limits, format_price, format_rate, is_open
from nodegate.policy.values import Method, Policy, Rate
from nodegate.views.policy import PolicyHistory

EFFECTS: Mapping[str, str] = {
    "opens": "yellow",
    "loosens": "yellow",
    "closes": "red",
    "tightens": "green",
    "changes": "cyan",
}


def policy_document(found: ResolvedPolicy) -> dict[str, Any]:
    """The JSON output of `nodegate policy show`: the policy's source, one row per method, and all its settings."""
    policy = found.policy
    return {
        "kind": policy.kind,
        "from": found.where,
        "source": found.where,
        "version": found.version,
        "pools": list(found.pools),
        "key_required_pools": list(found.key_required_pools),
        "default": policy.default,
        "methods": [_row(policy, name, method) for name, method in policy.methods.items()],
        "policy": policy.model_dump(mode="json", by_alias=True),
    }


def methods_listing(policy: Policy) -> Listing:
    """One row per method, allowed methods first."""
    order = sorted(policy.methods.items(), key=lambda item: not is_open(policy, item[0]))
    return Listing(
        ("METHOD", "ALLOWED", "CLASS", "COST", "RATE", "RATE OF ALL", "TIMEOUT", "LANE"),
        (_values(policy, name, method) for name, method in order),
        below=("RATE OF ALL", "RATE", "COST"),
        spare=("LANE", "TIMEOUT", "CLASS"),
    )


def _values(policy: Policy, name: str, method: Method) -> tuple[object, ...]:
    if not is_open(policy, name):
        return name, Text("no", style="red"), method.class_, None, None, None, None, None
    concurrency = policy.lane_concurrency(method)
    lane = policy.lane(name, method)
    if concurrency is not None:
        lane += f" ({concurrency} a node)"
    return (
        name,
        Text("yes", style="green"),
        method.class_,
        format_price(method.cost).removesuffix(" units").removesuffix(" unit"),
        _format_rate(method.rate),
        _format_rate(method.rate_overall),
        f"{method.timeout:g} s",
        lane,
    )


def policy_facts(policy: Policy, key_required_pools: Sequence[str] = ()) -> dict[str, object]:
    """Describe the policy's rules that apply to all methods, as a mapping from label to display text.
    `key_required_pools` are the pools in which the setting `gateway.key_required` demands an API key."""
    client = policy.client
    budget = policy.budget
    networks = [(word, getattr(client, word)) for word in ("allowed", "denied", "trusted")]
    bans = f"after {budget.ban_after} refusals in a minute, for {budget.ban_seconds} s"
    return {
        "other methods": "refused" if policy.default == "deny" or policy.unlisted.deny else "allowed",
        "one client": format_client_limits(policy),
        "bans": bans if budget.ban_after else "none",
        "one request": f"{policy.body.max_cost} units, {policy.body.max_bytes} bytes, "
        f"{policy.body.max_batch or 'no'} calls in a batch",
        "networks": ", ".join(f"{word} {' '.join(texts)}" for word, texts in networks if texts)
        or "everybody",
        "API keys": ", ".join(policy.keys) + _key_requirement(policy, key_required_pools),
    }


def _key_requirement(policy: Policy, key_required_pools: Sequence[str]) -> str:
    if policy.client.key_required:
        return " (required)"
    if key_required_pools:
        return f" (required by gateway.key_required in {', '.join(key_required_pools)})"
    return ""


def print_differences(rows: Sequence[Mapping[str, str]]) -> None:
    if not rows:
        note("nothing changes")
        return
    table = Table(box=None, pad_edge=False, show_header=False)
    table.add_column(no_wrap=True, style="bold")
    table.add_column(no_wrap=True)
    table.add_column(overflow="fold")
    for row in rows:
        effect = Text(row["effect"], style=EFFECTS.get(row["effect"], ""))
        table.add_row(cell(row["place"]), effect, cell(row["text"]))
    console().print(table)


def history_listing(history: PolicyHistory) -> Listing:
    marks = {history.active: "active"}
    columns: Columns[PolicyRevision] = {
        "REVISION": lambda row: row.revision,
        "APPLIED": lambda row: (row.at or "-")[:19].replace("T", " "),
        "VERSION": lambda row: row.version,
        "SOURCE": lambda row: row.source,
        "BY": lambda row: f"{row.actor or '-'}{row.gateway and f' on {row.gateway}'}",
        "NOTE": lambda row: "; ".join(filter(None, (marks.get(row.revision), row.reason))),
    }
    return Listing.of(history.revisions, columns, below=("BY",), spare=("VERSION",))


def tallies_listing(title: str, tallies: Mapping[str, Mapping[str, Any]]) -> Listing:
    numbers = ("requests", "now_refused", "now_allowed", "cost_before", "cost_after")
    names = tuple(name.replace("_", " ").upper() for name in numbers)
    return Listing(
        (title, *names, "RULES"),
        (
            (
                name,
                *(number(tally[key]) for key in numbers),
                _format_rules(tally["rules"]),
            )
            for name, tally in tallies.items()
        ),
        right=names,
        below=("RULES",),
        spare=("COST BEFORE", "COST AFTER"),
    )


def _format_rules(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{rule} {count}" for rule, count in counts.items())


def _format_rate(rate: Rate) -> str:
    if not rate.bounded:
        return ""
    return format_rate(rate)


def _row(policy: Policy, name: str, method: Method) -> dict[str, Any]:
    own = method.model_dump(mode="json")
    return {
        "method": name,
        "allowed": is_open(policy, name),
        "class": method.class_,
        **{key: own[key] for key in ("cost", "rate", "rate_overall", "timeout")},
        "lane": policy.lane(name, method),
        "concurrency": policy.lane_concurrency(method),
        **{key: own[key] for key in ("idempotent", "cache")},
    }
