"""Builds the simplest call that a method's policy rules describe: only the required arguments, with minimal values.
Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from nodegate.policy.patterns import Atom, parse_path, parse_pattern
from nodegate.policy.values import ArgRule, ItemRule, Method

_PLAIN_VALUES: Mapping[str, object] = {"boolean": False, "block": "latest", "duration": "1s"}

_ZERO = ord("0")


def is_cheap_read(method: Method) -> bool:
    """True if the method is an allowed read that can be repeated without harm, and has one response instead of a
    stream."""
    is_open_ended = method.subscription or method.websocket
    return method.class_ == "read" and method.idempotent and not method.deny and not is_open_ended


def simplest_path(method: Method) -> str:
    """Return a minimal path that matches a REST method's path pattern."""
    segments = parse_path(method.path or "/").segments
    parts = (each.literal if each.literal is not None else _shortest(each.atoms or ()) for each in segments)
    return "/" + "/".join(parts)


def simplest_params(method: Method) -> list[Any] | dict[str, Any]:
    """Return minimal arguments for a JSON-RPC method or IRI command: a list if they are positional, otherwise an
    object."""
    values = _fields(method.args, "")
    if not all(name.partition(".")[0].isdecimal() for name in method.args):
        return values
    count = max(map(int, values), default=-1) + 1
    return [values.get(str(position)) for position in range(count)]


def _fields(args: Mapping[str, ArgRule], prefix: str) -> dict[str, Any]:
    """Return minimal values for the required arguments directly below a path prefix, such as `0.`."""
    return {
        name.removeprefix(prefix): _fields(args, f"{name}.") if rule.type == "object" else _argument(rule)
        for name, rule in args.items()
        if rule.required and name.startswith(prefix) and "." not in name.removeprefix(prefix)
    }


def _argument(rule: ArgRule) -> object:
    if rule.one_of:
        return rule.one_of[0].replace("*", "")
    if rule.type == "array":
        return [_item(rule.items or ItemRule(), 1)] * (rule.min_items or 1)
    number = 1 if rule.min is None else rule.min
    return _item(rule, number if rule.max is None else min(number, rule.max))


def _item(rule: ItemRule, number: int) -> object:
    if rule.pattern is not None:
        return _shortest(parse_pattern(rule.pattern))
    match rule.type:
        case "string" | "text":
            # The default length is two digits, because a hex string needs two for one byte.
            return "0" * (rule.min_length or min(2, rule.max_length or 2))
        case "quantity":
            return hex(number)
        case "decimal":
            return str(number)
        case "object":
            return {}
    return _PLAIN_VALUES.get(rule.type, number)


def _shortest(atoms: Iterable[Atom]) -> str:
    return (
        "".join(chr(_ZERO if _ZERO in atom.chars else min(atom.chars)) * atom.least for atom in atoms) or "0"
    )
