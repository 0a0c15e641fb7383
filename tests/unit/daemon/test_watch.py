from __future__ import annotations

import json
from collections import Counter
from dataclasses import replace
from pathlib import Path

from nodegate.daemon.log_sample import MAX_SAMPLE_BYTES, LogTail
from nodegate.daemon.watch import Watch
from nodegate.model import Instant, Snapshot
from nodegate.monitoring.alerting.facts import AlertFacts
from nodegate.views.cluster import GatewayRow, GatewaysDocument
from support.daemon.daemon_double import T0, DaemonDouble, a_verdict, an_iri, running


def line(total_ms: int, verdict: str = "served", **more: object) -> str:
    known = {
        "time": "2024-05-01T12:00:00.000Z",
        "id": "1",
        "client": "192.0.2.1",
        "verdict": verdict,
        "total_ms": total_ms,
        **more,
    }
    return json.dumps(known) + "\n"


def latencies(tail: LogTail) -> tuple[float, ...]:
    sample = tail.sample()
    assert sample is not None
    return tuple(sample.latencies)


def test_each_sample_has_what_came_since_the_last_one(tmp_path: Path) -> None:
    log = tmp_path / "access.log"
    tail = LogTail(log)
    assert tail.sample() is None
    log.write_text(line(7))
    assert latencies(tail) == ()  # what was there before the first look is old
    with log.open("a") as file:
        file.write(line(100) + line(250) + line(9, "refused") + line(30)[:20])
    assert latencies(tail) == (0.1, 0.25)
    with log.open("a") as file:
        file.write(line(30)[20:] + "broken\n")
    assert latencies(tail) == (0.03,)
    assert latencies(tail) == ()


def test_the_calls_of_a_joined_pool_do_not_make_it_a_dominant_client(tmp_path: Path) -> None:
    log = tmp_path / "access.log"
    log.touch()
    tail = LogTail(log)
    tail.sample()
    log.write_text(line(1, http="POST", client="10.0.0.5", key="nodegate-pool.ab.cd") + line(1, http="POST"))
    sample = tail.sample()
    assert sample is not None
    assert (sample.clients, sample.joined_pools) == (["192.0.2.1"], {"10.0.0.5"})


def test_requests_that_failed_are_counted_by_pool_and_clients_that_gave_up_are_not(tmp_path: Path) -> None:
    log = tmp_path / "access.log"
    log.touch()
    tail = LogTail(log)
    tail.sample()
    log.write_text(
        line(1, pool="a")
        + line(1, pool="a", status=502)
        + line(1, "failed", pool="b", termination="sC")
        + line(1, "failed", pool="b", termination="CD")
        + line(1, "refused", pool="a")
    )
    sample = tail.sample()
    assert sample is not None
    assert (sample.ended, +sample.failed) == ({"a": 2, "b": 1}, {"a": 1, "b": 1})


def test_status_500_is_not_a_failure_in_a_json_rpc_1_pool(tmp_path: Path) -> None:
    log = tmp_path / "access.log"
    log.touch()
    tail = LogTail(log)
    tail.sample()
    log.write_text("".join(line(1, pool=pool, status=status) for pool in "ab" for status in (500, 503)))
    sample = tail.sample({"a"})
    assert sample is not None
    assert sample.failed == {"a": 1, "b": 2}


def test_a_rotated_log_is_read_from_its_start_and_a_sample_is_bounded(tmp_path: Path) -> None:
    log = tmp_path / "access.log"
    log.write_text(line(1) * 10)
    tail = LogTail(log)
    tail.sample()
    log.write_text(line(5))
    assert latencies(tail) == (0.005,)
    with log.open("a") as file:
        file.write(line(8) * 5000)
    assert 100 < len(latencies(tail)) < MAX_SAMPLE_BYTES / len(line(8)) + 1


class Alerts:
    """What alerting hears: facts that are new, and how requests ended."""

    def __init__(self) -> None:
        self.facts = AlertFacts()
        self.ended: list[Counter[str]] = []
        self.outcomes = self

    def update_facts(self, facts: AlertFacts) -> None:
        self.facts = facts

    def add(self, ended: Counter[str], failed: Counter[str], now: Instant) -> None:
        self.ended.append(ended)


async def test_alerting_gets_the_bans_while_haproxy_is_reachable(tmp_path: Path) -> None:
    daemon = DaemonDouble()
    alerts = Alerts()
    log = tmp_path / "access.log"
    firewall = daemon.firewall
    daemon.alerting, daemon.snapshot = alerts, Snapshot(at=T0, started_at=T0)
    log.touch()
    watch = Watch(daemon.context(), daemon.policies, log)
    await firewall.ban("192.0.2.1", 60)
    await firewall.ban("192.0.2.2", 60, node="n1")
    await watch.update_charts()
    assert alerts.facts.bans is None, "HAProxy is not known yet"
    daemon.snapshot = replace(daemon.snapshot, running=running())
    log.write_text(line(7, pool="a"))
    await watch.update_charts()
    bans = alerts.facts.bans
    assert [(ban.client, ban.until, ban.node) for ban in bans or ()] == [
        ("192.0.2.1", T0 + 60, None),
        ("192.0.2.2", T0 + 60, "n1"),
    ]
    assert {"a": 1} in alerts.ended
    firewall.lost = "HAProxy is away"
    await watch.update_charts()
    assert alerts.facts.bans == bans

    daemon.gateways = GatewaysDocument(me=None)
    await watch.update_facts()
    assert (alerts.facts.bans, alerts.facts.gateways) == (bans, None)
    daemon.gateways = GatewaysDocument(me="a", gateways=(row("a", this=True), row("b", alive=False)))
    await watch.update_facts()
    assert alerts.facts.gateways == {"b": False}
    assert set(alerts.facts.policies) == {"iri"}


async def test_each_pool_has_charts_of_its_own(tmp_path: Path) -> None:
    daemon = DaemonDouble()
    daemon.alerting = Alerts()
    for pool in ("a", "b"):
        daemon.add(an_iri(pool, pool=pool), a_verdict(pool))
    log = tmp_path / "access.log"
    log.touch()
    context = daemon.context()
    watch = Watch(context, daemon.policies, log)
    await watch.update_charts()
    log.write_text(line(100, pool="a") + line(7, pool="b") + line(1, "refused", pool="b", rule="rate") * 6)
    daemon.clock.forward(2)
    await watch.update_charts()
    latest = {
        pool: [charts.latest(name) for name in ("nodes/up", "latency/p50", "refusals", "refusals/rate")]
        for pool, charts in context.history.pools.items()
    }
    assert latest == {"a": [1, 0.1, 0, None], "b": [1, 0.007, 3, 3]}
    assert context.history.latest("nodes/up") == 2


def row(name: str, *, this: bool = False, alive: bool = True) -> GatewayRow:
    return GatewayRow(
        name=name,
        this=this,
        alive=alive,
        why="",
        since=None,
        address="",
        port=1,
        admin="",
        peers=None,
        version="",
        started_at=None,
        policies={},
        differs=(),
        fault=None,
    )
