"""Facts recorded on real Debian hosts, a test's changes to them, and the audit's results."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from nodegate.host.doctor.evaluation import evaluate_facts
from nodegate.host.doctor.facts import Expect, HostFacts, State
from nodegate.model import Instant

DATA = Path(__file__).parents[2] / "unit/host/doctor/data"
NOW = Instant(1_790_000_000.0)
GUARDED = [
    {"chain": {"family": "inet", "table": "t", "name": "i", "type": "filter", "hook": "input", "prio": 0, "policy": "drop"}},
    {"rule": {"family": "inet", "table": "t", "chain": "i", "expr": [
        {"match": {"op": "==", "left": {"payload": {"protocol": "tcp", "field": "dport"}}, "right": {"set": [19522, 14267]}}}, {"accept": None}]}},
]  # fmt: skip


def recorded(name: str, **changes: Any) -> dict[str, Any]:
    values: dict[str, Any] = json.loads((DATA / f"{name}.json").read_text())
    values.setdefault("selinux", {"value": None})
    return {**values, **{key: {"value": value} for key, value in changes.items()}}


def audited(values: dict[str, Any], expect: Expect | None = None) -> dict[str, tuple[State, str]]:
    results = evaluate_facts(HostFacts(values=values, now=NOW), expect or Expect())
    return {result.rule.id: (result.state, result.text) for result in results}


def states(values: dict[str, Any], state: State, expect: Expect | None = None) -> set[str]:
    return {name for name, (found, _) in audited(values, expect).items() if found is state}
