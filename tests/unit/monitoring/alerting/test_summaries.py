"""What people read of an alert: the line that says how bad it is, and what to do."""

from __future__ import annotations

import shlex
from typing import Any

import pytest

from nodegate.cli import load
from nodegate.model import FleetHealth, Instant, Inventory, Snapshot, Status
from nodegate.monitoring.alerting.defaults import DEFAULT_RULES
from nodegate.monitoring.alerting.remedies import REMEDIES, remedy_of, silence_command
from nodegate.monitoring.alerting.rules import Alert
from nodegate.monitoring.alerting.summaries import (
    MAX_BUCKETS,
    PoolState,
    RequestCount,
    RequestCounts,
    pool_states,
    summary,
)
from nodegate.monitoring.telemetry.events import Severity
from nodegate.settings.alerts import ALERT_EVENTS, SIGNALS
from support.daemon.daemon_double import T0, a_verdict, an_iri, running
from support.daemon.planning import a_server

MAIN = {"main": PoolState(nodes=5, serving=4, outcome=RequestCount(900, 0))}


def alert(subject: str = "node/eu-1", signal: str = "node-down", **fields: Any) -> Alert:
    name = subject.partition("/")[2]
    given: dict[str, Any] = {
        "rule": signal,
        "subject": subject,
        "severity": Severity.CRITICAL,
        "text": f"{name} is down: refused",
        "value": 1.0,
        "since": Instant(T0),
        "seen_at": Instant(T0 + 720),
        "signal": signal,
        "pool": "main",
    }
    return Alert(**given | fields)


@pytest.mark.parametrize(
    ("alerts", "pools", "text"),
    [
        ([alert()], MAIN, "eu-1 down, 4 of 5 serve, clients unharmed"),
        ([alert()], {}, "eu-1 down"),
        ([alert(told_at=T0)], MAIN, "Still: eu-1 down, 4 of 5 serve, clients unharmed"),
        ([alert(), alert("node/eu-2")], MAIN, "eu-1 and eu-2 down, 4 of 5 serve, clients unharmed"),
        (
            [alert()],
            {"main": PoolState(nodes=2, serving=1, outcome=RequestCount(400, 10)), "evm": PoolState(nodes=1)},
            "eu-1 down, 1 of 2 in main serve, 2.5 % of requests failed",
        ),
        (
            [alert(ended_at=T0 + 750)],
            {"main": PoolState(nodes=5, serving=5, outcome=RequestCount(90_000, 1))},
            "Over after 12 min: eu-1 down; now 5 of 5 serve, under 0.1 % of requests failed",
        ),
        (
            [alert()],
            {"main": PoolState(nodes=1, serving=0, outcome=RequestCount(0, 0))},
            "eu-1 down, 0 of 1 serve",
        ),
        (
            [alert(signal="node-lag", text="eu-1 is 12 heights behind")],
            MAIN,
            "eu-1 is 12 heights behind, 4 of 5 serve, clients unharmed",
        ),
        (
            [alert("haproxy", "haproxy-lost", text="HAProxy does not answer", pool=None)],
            MAIN,
            "HAProxy does not answer",
        ),
        ([alert(f"node/{name}") for name in "abc"], {}, "a, b and c down"),
        ([alert(f"node/{name}") for name in "abcd"], {}, "a, b, c and 1 more down"),
        ([alert("node/a"), alert("node/b", "node-lag", rule="sick")], {}, "node-down: a and b"),
        (
            [alert("haproxy", "haproxy-lost"), alert("registry", "haproxy-lost")],
            {},
            "haproxy-lost: haproxy and registry",
        ),
        ([alert("haproxy", "haproxy-lost", text="x" * 160)], {}, "x" * 160),
        ([alert("haproxy", "haproxy-lost", text="x" * 161)], {}, "x" * 159 + "…"),
        (
            [alert()],
            {"main": PoolState(nodes=2, outcome=RequestCount(1000, 1))},
            "eu-1 down, 0.1 % of requests failed",
        ),
    ],
)
def test_the_first_line_says_what_is_wrong_and_how_bad_it_is(
    alerts: list[Alert], pools: dict[str, PoolState], text: str
) -> None:
    assert summary(alerts, pools) == text


def test_a_dead_node_that_safety_keeps_in_service_does_not_count_as_serving() -> None:
    verdicts = {"a": a_verdict("a", Status.DOWN), "b": a_verdict("b")}
    shown = Snapshot(
        at=T0,
        started_at=T0,
        health=FleetHealth(nodes=verdicts),
        inventory=Inventory(nodes=(an_iri("a"), an_iri("b")), index=1, read_at=T0),
        running=running(a_server("a"), a_server("b")),
    )
    assert pool_states(shown, RequestCounts(), T0) == {"main": PoolState(nodes=2, serving=1)}


def test_every_alert_has_a_next_command_that_nodegate_takes() -> None:
    shipped = {signal for rule in DEFAULT_RULES for signal in rule.on}
    assert shipped <= REMEDIES.keys() <= {*SIGNALS, *ALERT_EVENTS}
    for signal in [*REMEDIES, "started"]:
        for line in (remedy_of(signal, "node/eu-1").command, silence_command(alert(signal=signal))):
            _, name, *words = shlex.split(line)
            command: Any = load(name)
            context = command.make_context(name, list(words))
            if words and hasattr(command, "commands"):
                command.commands[words[0]].make_context(words[0], words[1:], parent=context)


def test_requests_are_counted_from_the_start_of_the_incident() -> None:
    outcomes = RequestCounts()
    pools = ("main", "evm", "quiet")
    assert outcomes.since(Instant(T0), pools) == {}
    outcomes.add({"main": 5}, {"main": 5}, Instant(T0))
    for second in range(60, 70):
        outcomes.add({"main": 10, "evm": 1}, {"main": 1}, Instant(T0 + second))
    assert outcomes.since(Instant(T0 + 30), pools) == {
        "main": RequestCount(100, 10),
        "evm": RequestCount(10, 0),
        "quiet": RequestCount(0, 0),
    }
    # Of what was before, only failures are certain.
    assert outcomes.since(Instant(T0 - 60), pools) == {"main": RequestCount(105, 15)}
    for step in range(2 * MAX_BUCKETS):
        outcomes.add({}, {}, Instant(T0 + 100 + 10 * step))
    assert outcomes.since(Instant(T0), pools) == {}
