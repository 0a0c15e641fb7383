"""Finds the methods and REST routes that administer a node, such as `admin_addPeer`, and that a policy opens to
clients. Pure.

They are in the table `controls` of a kind's `facts.toml`, and are used to warn the operator, who may still allow them.
IOTA Rebased has none: its admin API listens on a port of its own.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from fnmatch import translate
from functools import cache, lru_cache

from msgspec import Struct

from nodegate.base.chains import facts_of
from nodegate.policy.patterns import PathRule, intersection, parse_path
from nodegate.policy.values import UNLISTED, Method, Policy

_WRITES = frozenset({"post", "put", "patch", "delete"})


class _Methods(Struct, frozen=True, forbid_unknown_fields=True):
    names: str
    """Shell patterns, separated by spaces."""
    effect: str | None = None
    """What a call does to the node, as a phrase for warnings; None for harmless methods that a later group matches."""


class _Routes(Struct, frozen=True, forbid_unknown_fields=True):
    paths: str
    """Path patterns, separated by spaces."""
    effect: str
    also_get: bool = False
    """True if GET requests control or reveal the node too."""
    routine: bool = False
    """True if ordinary clients need the routes, so that `restricted = true` is enough protection."""


class _Controls(Struct, frozen=True, forbid_unknown_fields=True):
    methods: tuple[_Methods, ...] = ()
    """The first group that matches a method counts."""
    routes: tuple[_Routes, ...] = ()
    examples: str = ""
    """Methods to quote in warnings, if the shipped policy does not list all that control a node."""


@cache
def _controls(kind: str) -> _Controls:
    return facts_of(kind, "controls", _Controls, _Controls())


@dataclass(frozen=True, slots=True)
class Exposure:
    """A way in which a policy lets clients control a node: the policy key that allows it, and what clients can do."""

    key: tuple[str, ...]
    effect: str

    def __str__(self) -> str:
        return f"{'.'.join(self.key)}: {self.effect}"


def exposures(policy: Policy) -> tuple[Exposure, ...]:
    """Return the policy's settings that let clients control a node. Methods limited to specific API keys are left
    out."""
    found = [
        Exposure(("methods", name), f"controls the node: it {effect}")
        for name, method in policy.methods.items()
        if not method.deny and not needs_named_key(policy, name) and (effect := control_of(policy, name))
    ]
    if examples := _controls(policy.kind).examples:
        effect = f"lets through methods that control the node, such as {examples}"
        if policy.default == "allow" and not policy.unlisted.deny and not _keys_name_methods(policy):
            found.append(Exposure(("default",), effect))
        if policy.has_tunnel:
            found.append(Exposure(("head", "websocket"), effect))
    return tuple(found)


def new_exposures(before: Policy, after: Policy) -> tuple[Exposure, ...]:
    """Return the ways to control a node that a policy change newly opens to clients. An operator must confirm them."""
    known = exposures(before)
    return tuple(each for each in exposures(after) if each not in known)


def control_of(policy: Policy, name: str) -> str | None:
    """How the method controls a node, such as "manages the node's peers"; None if it is not known to."""
    effect = None
    if policy.form != "rest":
        effect = _control_by_name(policy.kind, name)
    elif name in policy.methods:
        effect = ", and ".join(dict.fromkeys(_controls_by_path(policy, name)))
    if not effect and policy.method(name).class_ == "admin":
        return "is an admin method"
    return effect or None


def reserved_methods(policy: Policy) -> tuple[str, ...]:
    """Return the allowed methods that control a node, such as `admin_addPeer`, which the guard must refuse unless the
    caller's API key lists them by name.

    The result is empty unless the policy requires an API key, and every key in it has a method allowlist. Such a policy
    may allow control methods without a warning, because only chosen keys can call them. A key created later with
    `nodegate keys`, and without an allowlist, must not gain them.
    """
    if not _keys_name_methods(policy):
        return ()
    names = [name for name, method in policy.methods.items() if not method.deny and control_of(policy, name)]
    if policy.default == "allow":
        names.append(UNLISTED)
    return tuple(names)


def needs_named_key(policy: Policy, name: str) -> bool:
    """True if only API keys whose allowlist names the method may call it, and the policy has such a key."""
    return _keys_name_methods(policy) and any(
        policy.is_named(name, key.methods or ()) for key in policy.keys.values()
    )


def _keys_name_methods(policy: Policy) -> bool:
    keys = policy.keys.values()
    return policy.client.key_required and bool(keys) and all(key.methods is not None for key in keys)


# The result is cached because validating and compiling a policy each look up all its methods.
@lru_cache(maxsize=1024)
def _control_by_name(kind: str, name: str) -> str | None:
    for group in _controls(kind).methods:
        # Some nodes ignore the case of a method's name.
        if _any_of(group.names).fullmatch(name.lower()):
            return group.effect
    return None


@lru_cache
def _any_of(patterns: str) -> re.Pattern[str]:
    """One expression for wildcard patterns that are separated by spaces. One for each would be slow to compile."""
    return re.compile("|".join(map(translate, patterns.lower().split())))


def _controls_by_path(policy: Policy, name: str) -> Iterator[str]:
    """Yield a description, such as "manages the node's peers", for each route that controls a node and that the REST
    method `name` opens to clients. Routes that an earlier method matches first are skipped."""
    method = policy.methods[name]
    order = sorted(policy.methods, key=lambda each: not _path(policy.methods[each]).literal)
    earlier = [policy.methods[each] for each in order[: order.index(name)]]
    for routes in _controls(policy.kind).routes:
        http = _WRITES | {"get"} if routes.also_get else _WRITES
        for text in routes.paths.split():
            matched = intersection(_path(method), parse_path(text))
            if matched is None or (routes.routine and method.restricted):
                continue
            taken = (each.http for each in earlier if intersection(_path(each), matched) == matched)
            if http.intersection(method.http).difference(*taken):
                yield routes.effect


def _path(method: Method) -> PathRule:
    return parse_path(method.path or "/")
