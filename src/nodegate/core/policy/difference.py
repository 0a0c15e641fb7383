"""What changes from one policy to another, method by method and in words. Pure."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from pydantic import BaseModel

from nodegate.core.policy.controls import control_of
from nodegate.core.policy.reasons import about_arg
from nodegate.core.policy.values import ApiKey, Method, Policy, Price, Rate


class Effect(StrEnum):
    """What a difference means for clients."""

    OPENS = "opens"
    CLOSES = "closes"
    LOOSENS = "loosens"
    TIGHTENS = "tightens"
    CHANGES = "changes"


@dataclass(frozen=True, slots=True, kw_only=True)
class Difference:
    """One thing that changes. `place` is the table of the document (`methods.getTips`), `text` says what."""

    place: str
    effect: Effect
    text: str


Found = tuple[Effect, str]


def differences(before: Policy, after: Policy) -> tuple[Difference, ...]:
    """All that changes: methods first, in order of name, then the rest in the document's order."""
    found: list[Difference] = []
    for name in sorted({*before.methods, *after.methods}):
        found += _at(f"methods.{name}", _method(before, after, name))
    if "allow" in {before.default, after.default}:
        found += _at("unlisted", _open_method(before, after, before.unlisted, after.unlisted))
    found += _at("default", _compared("unlisted methods", before.default, after.default))
    for name in sorted({*before.classes, *after.classes}):
        found += _at(f"classes.{name}", _fields(before.classes.get(name), after.classes.get(name)))
    for table in ("head", "body", "client", "cors", "cache"):
        found += _at(table, _fields(getattr(before, table), getattr(after, table)))
    old, new = before.budget, after.budget
    found += _at("budget", _rates("units for one client", old, new))
    found += _at("budget", _fields(old, new, leave_out=("per_10s", "per_1m")))
    for name in sorted({*before.keys, *after.keys}):
        found += _at(f"keys.{name}", _key(before.keys.get(name), after.keys.get(name)))
    return tuple(found)


def is_open(policy: Policy, name: str) -> bool:
    """Whether clients may call `name`, as far as its name decides."""
    method = policy.methods.get(name)
    if method is None:
        return policy.default == "allow" and not policy.unlisted.deny
    return not method.deny


def rate_words(rate: Rate, unit: str = "") -> str:
    """`20 in 10 s, 60 in 1 min`, or `no limit`."""
    windows = ((rate.per_10s, "10 s"), (rate.per_1m, "1 min"))
    return ", ".join(f"{count}{unit} in {span}" for count, span in windows if count is not None) or "no limit"


def client_words(policy: Policy) -> str:
    """What one client may use: the policy's fixed numbers, and for the rest whatever nodes have room for."""
    numbers = (
        (policy.client.max_concurrent, "requests at once"),
        (policy.client.max_connections, "connections at once"),
    )
    fixed = [rate_words(policy.budget, " units")] if policy.budget.bounded else []
    fixed += [f"{count} {what}" for count, what in numbers if count is not None]
    return "; ".join([*fixed, "who has used least goes first"])


def price_words(price: Price) -> str:
    """`5 + 2 per item of hashes units`."""
    parts = [str(price.base)]
    parts += [f"{units} per item of {path}" for path, units in price.per_item.items()]
    parts += [f"{units} times {path}" for path, units in price.per_value.items()]
    if price.per_blocks is not None:
        parts.append(f"1 per {price.per_blocks} blocks")
    return " + ".join(parts) + (" unit" if parts == ["1"] else " units")


def _at(place: str, found: Iterable[Found]) -> Iterable[Difference]:
    return (Difference(place=place, effect=effect, text=text) for effect, text in found)


def _method(before: Policy, after: Policy, name: str) -> Iterable[Found]:
    was_open, now_open = is_open(before, name), is_open(after, name)
    old, new = before.method(name), after.method(name)
    if was_open and not now_open:
        yield Effect.CLOSES, "closed, was open"
    elif now_open and not was_open:
        words = f"class {new.class_}, {price_words(new.cost)}, {rate_words(new.rate)} for one client"
        if effect := control_of(after, name):
            words = f"controls the node: it {effect}; {words}"
        yield Effect.OPENS, f"open, was closed ({words})"
    # What a closed method would cost is nobody's matter.
    if was_open and now_open:
        yield from _open_method(before, after, old, new)


def _open_method(before: Policy, after: Policy, old: Method, new: Method) -> Iterable[Found]:
    yield from _compared("cost", price_words(old.cost), price_words(new.cost), *_prices(old.cost, new.cost))
    yield from _compared("class", old.class_, new.class_)
    yield from _rates("rate for one client", old.rate, new.rate)
    yield from _rates("rate for all together", old.rate_overall, new.rate_overall)
    for label, render, measure in _ASPECTS:
        measures = (measure(old), measure(new)) if measure is not None else ()
        yield from _compared(label, render(old), render(new), *measures)
    if before.body.max_batch or after.body.max_batch:
        yield from _compared("may stand in a batch", _shown(old.batchable), _shown(new.batchable))
    yield from _compared("nodes that get a call at once", str(old.nodes), str(new.nodes))
    yield from _compared("at once per node", _places(before, old), _places(after, new))
    yield from _arguments(old, new)


def _places(policy: Policy, method: Method) -> str:
    """Only a method's own places: those of a class are told once, at the class."""
    if method.concurrency is None:
        return f"as the class {method.class_}"
    return str(policy.lane_concurrency(method))


def _arguments(old: Method, new: Method) -> Iterable[Found]:
    for path in sorted({*old.args, *new.args}):
        was, now = old.args.get(path), new.args.get(path)
        if was is None and now is not None:
            yield Effect.CHANGES, f"new rule: {_about(path, now)}"
        elif now is None:
            yield Effect.CHANGES, f"no rule for {path} any more"
        elif was is not None and was != now and not (was.forbidden and now.forbidden):
            yield Effect.CHANGES, f"{_about(path, now)}; was: {_about(path, was)}"


def _about(path: str, rule: Any) -> str:
    words = about_arg(f"argument {path}", rule)
    return f"{words} (required)" if rule.required else words.replace(" must be given", " may be given")


def _key(old: ApiKey | None, new: ApiKey | None) -> Iterable[Found]:
    was, now = old is not None and not old.disabled, new is not None and not new.disabled
    if was and not now:
        yield Effect.CLOSES, "the key is not taken any more"
    elif now and not was:
        yield Effect.OPENS, "a new key"
    if old is None or new is None or not (was and now):
        return
    if old.hash != new.hash:
        yield Effect.CHANGES, "another key; the old one is not taken any more"
    yield from _rates("units", old, new)
    yield from _fields(old, new, leave_out=("per_10s", "per_1m", "hash", "disabled"))


def _fields(
    old: BaseModel | None, new: BaseModel | None, *, leave_out: tuple[str, ...] = ()
) -> Iterable[Found]:
    """Every value that differs, by its dotted name in the document."""
    was = _leaves(old.model_dump(mode="json", by_alias=True)) if old is not None else {}
    now = _leaves(new.model_dump(mode="json", by_alias=True)) if new is not None else {}
    for key in sorted({*was, *now}):
        if key.split(".")[0] not in leave_out:
            yield from _compared(key, _shown(was.get(key)), _shown(now.get(key)))


def _leaves(data: Mapping[str, Any], above: str = "") -> dict[str, Any]:
    leaves: dict[str, Any] = {}
    for key, value in data.items():
        name = f"{above}.{key}" if above else key
        if isinstance(value, Mapping):
            leaves |= _leaves(value, name)
        else:
            leaves[name] = value
    return leaves


def _shown(value: Any) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, list):
        return ", ".join(map(str, value)) or "none"
    return "none" if value is None else str(value)


Measure = Sequence[float]
"""How much an aspect gives to clients, bound by bound; what has no bound is infinite."""


def _compared(label: str, old: str, new: str, was: Measure = (), now: Measure = ()) -> Iterable[Found]:
    if old == new:
        return
    loosens = all(after >= before for before, after in zip(was, now, strict=True))
    tightens = all(after <= before for before, after in zip(was, now, strict=True))
    effect = Effect.CHANGES if loosens == tightens else Effect.LOOSENS if loosens else Effect.TIGHTENS
    yield effect, f"{label}: {new}, was {old}"


def _rates(label: str, old: Rate, new: Rate) -> Iterable[Found]:
    was, now = ([each.per_10s or math.inf, each.per_1m or math.inf] for each in (old, new))
    return _compared(label, rate_words(old), rate_words(new), was, now)


def _prices(old: Price, new: Price) -> tuple[Measure, Measure]:
    """Two prices as measures; empty ones where they price different things."""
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
    ("may be sent to a second node", lambda method: _shown(method.idempotent), None),
    ("cached", lambda method: f"{method.cache} s", None),
    ("cached answers outlast the head", lambda method: _shown(method.final), None),
    ("older answers while a node is asked", lambda method: f"{method.stale} s", None),
    ("height in the answer", lambda method: method.height or "none", None),
    ("cached only for the latest block, named by", lambda method: method.block or "nothing", None),
    ("reads the state of the block named by", lambda method: method.state or "nothing", None),
    ("reads the block named by", lambda method: method.blocks or "nothing", None),
    ("reads receipts of what is named by", lambda method: method.receipts or "nothing", None),
    ("one of these must be given", lambda method: ", ".join(method.any_of) or "none", None),
    ("arguments without a rule", lambda method: method.unknown_args, None),
    (
        "block range",
        lambda method: f"at most {method.range.max}" if method.range is not None else "no bound",
        lambda method: (float(method.range.max) if method.range is not None else math.inf,),
    ),
    ("HTTP methods", lambda method: ", ".join(method.http), None),
    ("path", lambda method: method.path or "none", None),
    ("WebSockets", lambda method: _shown(method.websocket), None),
    ("content types", lambda method: ", ".join(method.types) or "any", None),
    ("without proof of work counts as", lambda method: method.without_pow or "itself", None),
    ("needs a token of the node", lambda method: _shown(method.token), None),
    ("looked for in the longest history", lambda method: _shown(method.history), None),
    ("only to nodes that offer", lambda method: method.feature or "anything", None),
    ("restricted", lambda method: _shown(method.restricted), lambda method: (float(not method.restricted),)),
    ("query", lambda method: _shown(method.query), lambda method: (float(method.query),)),
)
