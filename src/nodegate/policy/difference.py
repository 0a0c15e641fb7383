"""Policy diff: human-readable differences between two policies, method by method. Pure."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from pydantic import BaseModel

from nodegate.policy.controls import control_of
from nodegate.policy.error_table import ErrorRule
from nodegate.policy.reasons import describe_arg
from nodegate.policy.values import ApiKey, Fill, Method, Partial, Policy, Price, Rate


class Effect(StrEnum):
    """How a policy change affects clients."""

    OPENS = "opens"
    CLOSES = "closes"
    LOOSENS = "loosens"
    TIGHTENS = "tightens"
    CHANGES = "changes"


@dataclass(frozen=True, slots=True, kw_only=True)
class Difference:
    """One difference between two policies."""

    place: str
    """The table of the policy document that differs, such as `methods.getTips`."""
    effect: Effect
    text: str


Entry = tuple[Effect, str]

_ROUTING_LABELS = {
    "nodes": "nodes called in parallel",
    "registrations": "validator registrations",
    "quorum": "nodes that must agree",
    "trusted_only": "trusted nodes only",
    "prefer_trusted": "trusted nodes first",
}
_UNLABELLED_KEYS = (
    "encoded_slash",
    "epoch_length",
    "hash",
    "once",
    "params",
    "persist_depth",
    "persist_if",
    "search_height",
    "sticky",
    "subscription",
    "unsubscribe",
    "variant",
)
"""The method settings that a difference names by their key in the policy file."""


def differences(before: Policy, after: Policy) -> tuple[Difference, ...]:
    """Return the differences between two policies: methods first, by name, then the rest in document order."""
    found: list[Difference] = []
    for name in sorted({*before.methods, *after.methods}):
        found += _at(f"methods.{name}", _method(before, after, name))
    if "allow" in {before.default, after.default}:
        found += _at("unlisted", _open_method(before, after, before.unlisted, after.unlisted))
    found += _at("default", _compare("unlisted methods", before.default, after.default))
    for name in sorted({*before.classes, *after.classes}):
        found += _at(f"classes.{name}", _fields(before.classes.get(name), after.classes.get(name)))
    for table in ("head", "body", "client", "cors", "cache", "monotonic", "chain"):
        found += _at(table, _fields(getattr(before, table), getattr(after, table)))
    old = before.budget
    new = after.budget
    found += _at("budget", _rates("units for one client", old, new))
    found += _at("budget", _fields(old, new, leave_out=("per_10s", "per_1m")))
    for name in sorted({*before.keys, *after.keys}):
        found += _at(f"keys.{name}", _key(before.keys.get(name), after.keys.get(name)))
    found += _at("errors", _errors(before.errors, after.errors))
    return tuple(found)


def is_open(policy: Policy, name: str) -> bool:
    """True if the policy allows the method `name`, regardless of arguments."""
    return (name in policy.methods or policy.default == "allow") and not policy.method(name).deny


def format_rate(rate: Rate, unit: str = "") -> str:
    """Format a rate limit, as in `20 in 10 s, 60 in 1 min` or `no limit`."""
    windows = ((rate.per_10s, "10 s"), (rate.per_1m, "1 min"))
    return ", ".join(f"{count}{unit} in {span}" for count, span in windows if count is not None) or "no limit"


def format_client_limits(policy: Policy) -> str:
    """Describe the per-client limits: the fixed ones, and fair queuing for the remaining capacity."""
    numbers = (
        (policy.client.max_concurrent, "concurrent requests"),
        (policy.client.max_connections, "concurrent connections"),
    )
    fixed = []
    if policy.budget.bounded:
        fixed.append(format_rate(policy.budget, " units"))
    fixed += [f"{count} {what}" for count, what in numbers if count is not None]
    return "; ".join([*fixed, "fair queuing (lowest usage first)"])


def format_price(price: Price) -> str:
    """Format a method's cost, as in `5 + 2 per item of hashes units`."""
    parts = [str(price.base)]
    parts += [f"{units} per item of {path}" for path, units in price.per_item.items()]
    parts += [f"{units} times {path}" for path, units in price.per_value.items()]
    if price.per_blocks is not None:
        parts.append(f"1 per {price.per_blocks} blocks")
    if parts == ["1"]:
        return "1 unit"
    return " + ".join(parts) + " units"


def _at(table: str, found: Iterable[Entry]) -> Iterable[Difference]:
    return (Difference(place=table, effect=effect, text=text) for effect, text in found)


def _method(before: Policy, after: Policy, name: str) -> Iterable[Entry]:
    was_open = is_open(before, name)
    now_open = is_open(after, name)
    old = before.method(name)
    new = after.method(name)
    if was_open and not now_open:
        yield Effect.CLOSES, "closed, was open"
    elif now_open and not was_open:
        text = f"class {new.class_}, {format_price(new.cost)}, {format_rate(new.rate)} for one client"
        if effect := control_of(after, name):
            text = f"controls the node: it {effect}; {text}"
        yield Effect.OPENS, f"open, was closed ({text})"
    # Compare a method's settings only if both policies allow the method.
    if was_open and now_open:
        yield from _open_method(before, after, old, new)


def _open_method(before: Policy, after: Policy, old: Method, new: Method) -> Iterable[Entry]:
    yield from _compare("cost", format_price(old.cost), format_price(new.cost), *_prices(old.cost, new.cost))
    yield from _compare("class", old.class_, new.class_)
    yield from _rates("rate for one client", old.rate, new.rate)
    yield from _rates("rate for all clients", old.rate_overall, new.rate_overall)
    for label, render, measure in _ASPECTS:
        measures = (measure(old), measure(new)) if measure is not None else ()
        yield from _compare(label, render(old), render(new), *measures)
    if before.body.max_batch or after.body.max_batch:
        yield from _compare("allowed in a batch", _format_value(old.batchable), _format_value(new.batchable))
    for key, label in _ROUTING_LABELS.items():
        yield from _compare(label, _format_value(getattr(old, key)), _format_value(getattr(new, key)))
    yield from _compare(
        "concurrency per node", _format_concurrency(before, old), _format_concurrency(after, new)
    )
    for key in _UNLABELLED_KEYS:
        yield from _compare(key, _format_value(getattr(old, key)), _format_value(getattr(new, key)))
    if old.range and new.range:
        yield from _fields(old.range, new.range, leave_out=("max",))
    yield from _arguments(old, new)


def _format_concurrency(policy: Policy, method: Method) -> str:
    """Format a method's concurrency limit for a policy diff. A method that inherits the limit gets a phrase such as "as
    the class read" instead of the number, so that a change to the class's limit is not repeated for each of its
    methods."""
    if method.concurrency is None:
        return f"as the class {method.class_}"
    return str(policy.lane_concurrency(method))


def _arguments(old: Method, new: Method) -> Iterable[Entry]:
    for path in sorted({*old.args, *new.args}):
        was = old.args.get(path)
        now = new.args.get(path)
        if was is None and now is not None:
            yield Effect.CHANGES, f"new rule: {_describe_argument(path, now)}"
        elif now is None:
            yield Effect.CHANGES, f"no rule for {path} any more"
        elif was is not None and was != now and not (was.forbidden and now.forbidden):
            yield Effect.CHANGES, f"{_describe_argument(path, now)}; was: {_describe_argument(path, was)}"


def _describe_argument(path: str, rule: Any) -> str:
    text = describe_arg(f"argument {path}", rule)
    if rule.required:
        return f"{text} (required)"
    return text.replace(" must be given", " may be given")


def _errors(old: Sequence[ErrorRule], new: Sequence[ErrorRule]) -> Iterable[Entry]:
    added = [rule for rule in new if rule not in old]
    removed = [rule for rule in old if rule not in new]
    for rule in added:
        yield Effect.CHANGES, f"new entry: {rule}"
    for rule in removed:
        yield Effect.CHANGES, f"entry removed: {rule}"
    if not added and not removed and old != new:
        yield Effect.CHANGES, "the entries have another order"


def _key(old: ApiKey | None, new: ApiKey | None) -> Iterable[Entry]:
    was = old is not None and not old.disabled
    now = new is not None and not new.disabled
    if was and not now:
        yield Effect.CLOSES, "the key is no longer accepted"
    elif now and not was:
        yield Effect.OPENS, "a new key"
    if old is None or new is None or not (was and now):
        return
    if old.hash != new.hash:
        yield Effect.CHANGES, "key replaced; the old one is no longer accepted"
    yield from _rates("units", old, new)
    yield from _fields(old, new, leave_out=("per_10s", "per_1m", "hash", "disabled"))


def _fields(
    old: BaseModel | None, new: BaseModel | None, *, leave_out: tuple[str, ...] = ()
) -> Iterable[Entry]:
    """Yield a difference for each value that differs between two policy tables, under its dotted name."""
    was = _values_of(old)
    now = _values_of(new)
    for key in sorted({*was, *now}):
        if key.split(".")[0] not in leave_out:
            yield from _compare(key, _format_value(was.get(key)), _format_value(now.get(key)))


def _values_of(model: BaseModel | None) -> dict[str, Any]:
    if model is None:
        return {}
    return _leaves(model.model_dump(mode="json", by_alias=True))


def _leaves(data: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    leaves: dict[str, Any] = {}
    for key, value in data.items():
        name = prefix + key
        if isinstance(value, Mapping):
            leaves |= _leaves(value, f"{name}.")
        else:
            leaves[name] = value
    return leaves


def _format_table(table: Partial | Fill | None) -> str:
    return "no" if table is None else table.model_dump_json(exclude_defaults=True)


def _format_value(value: Any) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, list | tuple):
        return ", ".join(map(str, value)) or "none"
    if value is None:
        return "none"
    return str(value)


Measure = Sequence[float]
"""A policy setting as numbers that a diff can compare: greater is more permissive, and infinity means unlimited. A rate
limit, for example, has one number per window."""


def _compare(label: str, old: str, new: str, was: Measure = (), now: Measure = ()) -> Iterable[Entry]:
    if old == new:
        return
    loosens = all(after >= before for before, after in zip(was, now, strict=True))
    tightens = all(after <= before for before, after in zip(was, now, strict=True))
    if loosens == tightens:
        effect = Effect.CHANGES
    elif loosens:
        effect = Effect.LOOSENS
    else:
        effect = Effect.TIGHTENS
    yield effect, f"{label}: {new}, was {old}"


def _rates(label: str, old: Rate, new: Rate) -> Iterable[Entry]:
    was, now = ([each.per_10s or math.inf, each.per_1m or math.inf] for each in (old, new))
    return _compare(label, format_rate(old), format_rate(new), was, now)


def _prices(old: Price, new: Price) -> tuple[Measure, Measure]:
    """Convert a method's old and new cost to numbers in which greater means cheaper, so that a policy diff can say
    whether the change is stricter or looser. Both results are empty if the costs cannot be compared."""
    was, now = ({**price.per_item, **price.per_value} for price in (old, new))
    if was.keys() != now.keys() or (old.per_blocks is None) != (new.per_blocks is None):
        return (), ()
    names = sorted(was)
    return (
        (-old.base, *(-was[name] for name in names), old.per_blocks or 0),
        (-new.base, *(-now[name] for name in names), new.per_blocks or 0),
    )


_ASPECTS: tuple[tuple[str, Callable[[Method], str], Callable[[Method], Measure] | None], ...] = (
    ("timeout", lambda method: f"{method.timeout:g} s", lambda method: (method.timeout,)),
    ("may be retried on another node", lambda method: _format_value(method.idempotent), None),
    ("resent to another node", lambda method: _format_value(method.resend), None),
    ("transaction hash", lambda method: method.transaction_hash or "none", None),
    ("result of a known transaction", lambda method: _format_value(list(method.transaction_result)), None),
    ("result is a nonce", lambda method: _format_value(method.nonce), None),
    ("result is small", lambda method: _format_value(method.small), None),
    ("transaction lookup", lambda method: method.transaction_lookup or "none", None),
    ("null means missing data", lambda method: method.null_is_missing or "never", None),
    ("cached", lambda method: f"{method.cache:g} s", None),
    ("cache entries outlive the head", lambda method: _format_value(method.final), None),
    ("cached within an epoch", lambda method: f"{method.epoch_cache} s", None),
    ("changes within an epoch", lambda method: _format_value(method.changes_in_epoch), None),
    ("stale while revalidating", lambda method: f"{method.stale} s", None),
    ("height in the response", lambda method: method.height or "none", None),
    ("cached only for the latest block, named by", lambda method: method.block or "nothing", None),
    ("cached persistently once final, named by", lambda method: method.persist or "nothing", None),
    ("reads the state of the block named by", lambda method: method.state or "nothing", None),
    ("reads the block named by", lambda method: method.blocks or "nothing", None),
    ("reads receipts of what is named by", lambda method: method.receipts or "nothing", None),
    ("one of these must be given", lambda method: ", ".join(method.any_of) or "none", None),
    ("arguments without a rule", lambda method: method.unknown_args, None),
    (
        "block range",
        lambda method: f"at most {method.range.max}" if method.range is not None else "no limit",
        lambda method: (float(method.range.max) if method.range is not None else math.inf,),
    ),
    ("part of", lambda method: method.part_of or "no other method", None),
    ("HTTP methods", lambda method: ", ".join(method.http), None),
    ("path", lambda method: method.path or "none", None),
    ("WebSockets", lambda method: _format_value(method.websocket), None),
    ("content types", lambda method: ", ".join(method.types) or "any", None),
    ("without proof of work counts as", lambda method: method.without_pow or "itself", None),
    ("needs a node token", lambda method: _format_value(method.token), None),
    ("lookup", lambda method: ", ".join(method.lookup_ids) or _format_value(method.is_lookup), None),
    ("texts for not found", lambda method: ", ".join(method.not_found) or "none", None),
    ("reads the blobs of the block named by", lambda method: method.blobs or "nothing", None),
    ("retried on the least-pruned nodes", lambda method: _format_value(method.history), None),
    ("data begins at argument", lambda method: ", ".join(method.since) or "none", None),
    ("reads current objects", lambda method: _format_value(method.live), None),
    ("needs complete indexes of state", lambda method: _format_value(method.state_index), None),
    ("retried on the highest node", lambda method: _format_value(method.compare_heads), None),
    ("gaps in the result", lambda method: _format_table(method.partial), None),
    (
        "starts at the least-pruned nodes with",
        lambda method: ", ".join(method.oldest_first) or "nothing",
        None,
    ),
    ("missing fields are fetched", lambda method: _format_table(method.fill), None),
    ("retried after the statuses", lambda method: ", ".join(map(str, method.retry_statuses)) or "none", None),
    ("only to nodes that offer", lambda method: method.feature or "anything", None),
    ("never to other nodes", lambda method: _format_value(method.feature_only), None),
    (
        "restricted",
        lambda method: _format_value(method.restricted),
        lambda method: (float(not method.restricted),),
    ),
    ("query", lambda method: _format_value(method.query), lambda method: (float(method.query),)),
)
"""The method settings to compare, each with its label, its formatter, and optionally a measure of how permissive it
is."""
