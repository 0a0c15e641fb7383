"""Calls that a policy allows, made from its own rules, so that a new method is tested without a new example."""

from __future__ import annotations

import hashlib
from base64 import b64encode
from typing import Any

from nodegate.policy.patterns import UNBOUNDED, Atom, parse_pattern
from nodegate.policy.values import ArgRule, ItemRule, Method, Policy

_MIN_LENGTH = 8
"""Of a pattern's part without a limit. It is even, as hex needs."""


def open_methods(policy: Policy) -> dict[str, Method]:
    """Those that a client can call by name, and that reach a node."""
    return {
        name: method
        for name, method in policy.methods.items()
        if not (method.deny or method.subscription or name in policy.variants)
    }


def arguments(policy: Policy, method: Method, *, block: int, seed: int) -> dict[str, Any]:
    """The required arguments by name or position. One that names a block has this one, and strings differ by `seed`."""
    height = block if policy.chain.is_decimal else hex(block)
    named_blocks = {method.state, method.blocks, method.receipts}
    found: dict[str, Any] = {}
    for path, rule in method.args.items():
        first, _, field = path.partition(".")
        is_height = path in named_blocks and rule.type in {"any", "block", "integer", "decimal"}
        if not (rule.required or is_height or path in method.any_of[:1]):
            continue
        value = height if is_height or rule.type == "block" else _value(rule, seed)
        if field:
            found.setdefault(first, {})[field] = value
        else:
            found[first] = value
    if method.range is not None:
        for path in (method.range.start, method.range.end):
            first, _, field = path.partition(".")
            if field:
                found[first][field] = "0x1"
    return found


def positional(method: Method, found: dict[str, Any]) -> list[Any]:
    by_position = {int(method.by_position(name)): value for name, value in found.items()}
    return [by_position.get(index) for index in range(max(by_position, default=-1) + 1)]


def _value(rule: ItemRule, seed: int) -> Any:
    digest = hashlib.sha256(str(seed).encode()).digest()
    if rule.pattern:
        return _matching(parse_pattern(rule.pattern), seed)
    if isinstance(rule, ArgRule) and rule.one_of:
        return rule.one_of[0]
    if isinstance(rule, ArgRule) and rule.type == "array":
        return [_value(rule.items, seed)] if rule.items else ["1"] * (rule.min_items or 0)
    if isinstance(rule, ArgRule) and rule.encoding:
        return b64encode(digest).decode() if rule.encoding == "base64" else digest.hex()
    by_type = {"object": {}, "boolean": False, "integer": 1, "decimal": "1", "quantity": "0x1", "any": 1}
    return by_type.get(rule.type, digest.hex()[: rule.max_length])


def _matching(atoms: tuple[Atom, ...], seed: int) -> str:
    """A string for the pattern. The seed's digits go into its longer parts."""
    text = ""
    for atom in atoms:
        length = max(atom.least, _MIN_LENGTH) if atom.least and atom.most == UNBOUNDED else atom.least
        chars = sorted(atom.chars)[:10]
        digits = f"2{seed:0{max(0, length - 1)}}"[:length] if length > 2 else "1" * length
        text += "".join(chr(chars[int(digit) % len(chars)]) for digit in digits)
    return text
