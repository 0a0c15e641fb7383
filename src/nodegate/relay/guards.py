"""Loads HAProxy's active policies into the guard library, so that the relay validates requests as HAProxy does."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from nodegate.haproxy.contract.map_files import parse_map_file
from nodegate.haproxy.contract.paths import POOL_KEY
from nodegate.haproxy.contract.result_rules import ResultRules
from nodegate.haproxy.guard.library import Guard


class Declaration(NamedTuple):
    """The policy's settings for a method with `subscription = true`."""

    unsubscribe: str | None
    """The method that ends the subscription, if any."""
    once: bool
    """Whether the node ends the subscription itself after one notification."""
    writes: bool = False
    """Whether subscribing has an effect, such as sending a transaction, and so must not be repeated at another node."""


class Guards:
    """Loads the active firewall policies into the guard library, and reloads them when they change. `file` is the map
    file from which HAProxy reads them at startup, and which the daemon keeps up to date."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._read_at = 0
        self._entries: dict[str, str] = {}
        self._guards: dict[str, tuple[str, Guard]] = {}
        self._url_arguments: dict[str, dict[str, Mapping[str, str]]] = {}
        """The encodings of arguments that are passed in a URL, by policy and method."""
        self._subscriptions: dict[str, dict[str, Declaration]] = {}
        """The settings of subscription methods, by policy and method."""
        self._result_rules: dict[str, dict[str, ResultRules]] = {}
        """The policies' settings for detecting and filling gaps in nodes' results, by policy and method."""

    def for_policy(self, policy: str) -> Guard:
        """The guard for the named policy. Raises OSError, InvalidPolicy, and KeyError if there is no such policy."""
        self._refresh()
        pointer = self._entries[policy]
        loaded, guard = self._guards.get(policy, ("", None))
        if guard is None or loaded != pointer:
            version, count = pointer.split(" ")
            parts = [self._entries[f"{policy}/{version}/{number}"] for number in range(int(count))]
            guard = Guard(policy, parts)
            self._guards[policy] = pointer, guard
            self._url_arguments[policy] = _method_values(parts, "url_arguments")
            declared = _method_values(parts, "subscription")
            writing = _method_values(parts, "subscription_writes")
            self._subscriptions[policy] = {
                name: Declaration(**keys, writes=name in writing) for name, keys in declared.items()
            }
            rules = _method_values(parts, "result_rules")
            self._result_rules[policy] = {
                name: msgspec.json.decode(bytes.fromhex(text), type=ResultRules)
                for name, text in rules.items()
            }
        return guard

    def url_arguments(self, policy: str, method: str) -> Mapping[str, str]:
        """Return how each argument of a method is encoded in a URL. Raises OSError, InvalidPolicy or KeyError."""
        self.for_policy(policy)
        return self._url_arguments[policy].get(method, {})

    def subscriptions(self, pool: str) -> Mapping[str, Declaration]:
        """Return the methods that start or end a subscription in a pool; empty if the pool's policy is unknown."""
        if self.for_pool(pool) is None:
            return {}
        return self._subscriptions[self._entries[POOL_KEY + pool]]

    def result_rules(self, pool: str) -> Mapping[str, ResultRules]:
        """Return the policy's settings for detecting and filling gaps in a pool's results, by method; empty if the
        pool's policy is unknown."""
        if self.for_pool(pool) is None:
            return {}
        return self._result_rules[self._entries[POOL_KEY + pool]]

    def for_pool(self, pool: str) -> Guard | None:
        """Return the guard for a pool's policy. Return None if the pool has no policy, or if HAProxy's map of policies
        is missing."""
        try:
            self._refresh()
            return self.for_policy(self._entries[POOL_KEY + pool])
        except (OSError, KeyError):
            return None

    def policy_of(self, pool: str) -> str:
        """The name of a pool's policy; "" if it has none."""
        with suppress(OSError):
            self._refresh()
        return self._entries.get(POOL_KEY + pool, "")

    def _refresh(self) -> None:
        if (modified := self._file.stat().st_mtime_ns) != self._read_at:
            self._entries = parse_map_file(self._file.read_text(encoding="utf-8"))
            self._read_at = modified


def _method_values(parts: Iterable[str], key: str) -> dict[str, Any]:
    """Collect one setting from the JSON parts of a compiled policy, by method. Methods without it are left out."""
    methods = (json.loads(part) for part in parts if f'"{key}":' in part)
    return {each["name"]: each[key] for each in methods if key in each}
