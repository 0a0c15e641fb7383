"""Data types of an audit: a host's raw facts, the expected values and the check results."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import partial
from typing import Any

from nodegate.base.chains import ORIGINAL_KIND
from nodegate.host.rules import WANTED, Rule, Wanted
from nodegate.model import Instant


class Inconclusive(Exception):
    """A rule cannot be evaluated; the message gives the reason."""


class State(StrEnum):
    """The outcome of a rule on a host."""

    PASS = "pass"  # noqa: S105  # not a password
    FAIL = "fail"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """The result of one audit rule on one host.

    `text` says what was observed, or why the rule could not be checked. `silenced` holds the operator's reason for
    ignoring the result, which is then shown but not counted."""

    rule: Rule
    state: State
    text: str
    silenced: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Expect:
    """Expected values for a host.

    If `ssh_port` is None, any port but 22 passes. If `unit` is None, the node's unit is detected. `extra_paths` lists
    additional certificates, secrets and state directories."""

    wanted: Wanted = WANTED
    ssh_port: int | None = None
    unit: str | None = None
    kind: str = ORIGINAL_KIND
    version: str = ""
    extra_paths: Mapping[str, tuple[str, ...]] = field(default_factory=dict)

    def script_params(self, **more: object) -> dict[str, object]:
        usual, own = (
            {"node_port": each.wanted.node_port, "client_port": each.wanted.client_port, "kind": each.kind}
            for each in (Expect(), self)
        )
        return {"unit": self.unit, "usual": usual, **own, **self.extra_paths, **more}

    def for_host(self, facts: Mapping[str, Any]) -> Expect:
        found = facts.get("expected", {}).get("value")
        if not isinstance(found, dict):
            return self
        names = ("node_port", "client_port")
        ports = {name: found[name] for name in names if isinstance(found.get(name), int)}
        kind = found.get("kind")
        wanted = replace(self.wanted, **ports)
        return replace(self, wanted=wanted, kind=kind if isinstance(kind, str) else self.kind)


@dataclass(frozen=True, slots=True, kw_only=True)
class HostFacts:
    """The facts gathered on one host, and the time of the audit (`now`).

    `values` maps each fact's name to `{"value": …}`, or to `{"unknown": reason}` if it could not be gathered."""

    values: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    now: Instant

    def get(self, name: str) -> Any:
        """Return a fact's value. Raises Inconclusive with the host's reason if it is unknown."""
        fact = self.values.get(name, {"unknown": f"the host reported nothing about {name}"})
        if "value" not in fact:
            raise Inconclusive(str(fact.get("unknown", "no reason given")))
        return fact["value"]

    def maybe(self, name: str) -> Any:
        """Return a fact's value, or None if it is unknown."""
        return self.values.get(name, {}).get("value")


@dataclass(frozen=True, slots=True)
class CheckResult:
    passed: bool
    text: str


Check = Callable[[HostFacts, Expect], CheckResult | None]
"""Evaluates one rule; returns None if it does not apply to the host. Raises Inconclusive."""


good = partial(CheckResult, True)
bad = partial(CheckResult, False)


def bad_if_any(problems: Sequence[str], otherwise: str) -> CheckResult:
    """A failure that lists the `problems`. If there are none, a pass with the text `otherwise`."""
    return bad(format_list(problems)) if problems else good(otherwise)


def format_list(values: Iterable[object], limit: int = 4) -> str:
    """Format as `a, b, c and N more`."""
    items = [str(value) for value in values]
    more = f" and {len(items) - limit} more" if len(items) > limit else ""
    return ", ".join(items[:limit]) + more
