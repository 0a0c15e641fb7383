from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

pytest.importorskip("nicegui", reason="the extra `dashboard` is not installed")

from nodegate.model import Intent
from nodegate.web.dashboard.dialogs import BAN_MINUTES, TIERS, WEIGHTS, _changes, _effect, _out_of_range
from support.daemon.daemon_double import DaemonDouble, a_verdict, an_iri
from support.daemon.planning import a_server

ROW = {"id": "a", "pool": "main", "intent": Intent.SERVE, "weight": 100, "tier": 1, "ownership": None}


@pytest.mark.parametrize(
    ("typed", "changes"),
    [
        (("serve", 100.0, 1, ""), {}),
        (("drain", 100, 1, ""), {"intent": "drain"}),
        (("serve", 0.0, 2, ""), {"weight": 0, "tier": 2}),
        (("remove", None, None, ""), {"intent": "remove"}),
        (("serve", 100, 1, "own"), {"ownership": "own"}),
    ],
)
def test_only_what_was_changed_is_written(typed: tuple[Any, ...], changes: dict[str, object]) -> None:
    found = _changes(ROW, *typed)
    assert found == changes
    assert {type(value) for value in found.values()} <= {int, str}, "the registry takes no fractions"


@pytest.mark.parametrize(
    ("allowed", "good", "bad"),
    [
        (WEIGHTS, (0, 256), (-1, 257)),
        (TIERS, (1, 9.0), (0, 10, 1.5, None)),
        (BAN_MINUTES, (1, 34_560), (0, 34_561)),
    ],
)
def test_a_number_out_of_range_is_reported_with_the_range(
    allowed: range, good: tuple[float, ...], bad: tuple[float | None, ...]
) -> None:
    assert [_out_of_range("x", value, allowed) for value in good] == ["", ""]
    for value in bad:
        assert f"from {allowed[0]} to {allowed[-1]:,}" in _out_of_range("x", value, allowed)


def effect(daemon: DaemonDouble, **changes: object) -> str:
    return _effect(SimpleNamespace(context=daemon.context()), ROW, changes)


def test_a_dialog_says_what_a_change_does_to_the_pool() -> None:
    daemon = DaemonDouble()
    assert effect(daemon) == "Nothing changes."
    assert "removed in the meantime" in effect(daemon, weight=3)
    daemon.add(an_iri("a"), a_verdict("a"), a_server("a", sessions=1))
    assert effect(daemon, intent="drain") == (
        "It gets no new requests; 1 request in flight may finish. "
        "No other node of the pool main is serving: its clients would get errors."
    )
    daemon.add(an_iri("b", url="http://192.0.2.2:14265"), a_verdict("b"), a_server("b"))
    assert effect(daemon, intent="remove").endswith(
        "Then its record is deleted. 1 other node of the pool main is serving."
    )
    daemon.add(an_iri("c", url="http://192.0.2.3:14265"), a_verdict("c"), a_server("c"))
    assert effect(daemon, intent="drain").endswith("2 other nodes of the pool main are serving.")
    assert effect(daemon, intent="serve") == "It gets requests as soon as its probes succeed."
    assert effect(daemon, weight=7) == "Its share of requests goes from weight 100 to 7."
    daemon.facts = {"haproxy_error": "away"}
    daemon.refresh()
    assert effect(daemon, tier=2).startswith("It moves from tier 1 to 2")
    assert effect(daemon, tier=2).endswith("takes effect when it does.")
