"""How a pool is summarised in the log, in `status` and in alerts."""

from __future__ import annotations

import logging
from dataclasses import replace

import pytest

from nodegate.cli.shared.fleet import pools_listing
from nodegate.model import (
    Change,
    ChangeKind,
    FleetHealth,
    Inventory,
    NodeHealth,
    Plan,
    Server,
    Snapshot,
    Standing,
    Status,
)
from nodegate.monitoring.alerting.facts import serving
from nodegate.monitoring.alerting.summaries import PoolState, RequestCounts, pool_states
from nodegate.monitoring.telemetry.logs import MAX_FIRST_FAILURES, log_reconciliation
from nodegate.views.status import pool_rows
from support.daemon.daemon_double import T0, a_verdict, an_iri, running
from support.daemon.planning import a_server

START = Snapshot(at=T0, started_at=T0)
OWN = a_verdict("own")
DEAD = a_verdict("dead", Status.DOWN, reasons=("gone",))
BACKUP = a_verdict("backup", standing=Standing.STANDBY)


def snapshot(healths: list[NodeHealth], servers: list[Server]) -> Snapshot:
    return replace(
        START,
        ready=True,
        running=running(*servers),
        inventory=Inventory(nodes=tuple(an_iri(each.node_id) for each in healths), index=1, read_at=T0),
        health=FleetHealth(nodes={each.node_id: each for each in healths}),
    )


def startup_log(healths: list[NodeHealth], caplog: pytest.LogCaptureFixture) -> list[str]:
    """The messages of three reconciliations: one adds the healthy nodes to all lanes, and two change nothing."""
    servers = [a_server(each.node_id) for each in healths if each.status is Status.UP]
    changes = tuple(
        Change(kind=ChangeKind.ADD, why="new server", server=replace(server, backend=backend))
        for server in servers
        for backend in ("pool_main", "pool_main:heavy")
    )
    adding = replace(snapshot(healths, []), plan=Plan(changes=changes))
    done = snapshot(healths, servers)
    with caplog.at_level(logging.INFO, "nodegate"):
        for before, after in ((START, adding), (adding, done), (done, done)):
            log_reconciliation(before, after)
    return caplog.messages


def test_startup_logs_one_line_per_node_and_one_per_pool(caplog: pytest.LogCaptureFixture) -> None:
    assert startup_log([OWN, DEAD, BACKUP], caplog) == [
        "own is up",
        "dead is down",
        "backup is up",
        "pool main (iri): 1 of 3 nodes serve, 1 on standby, 1 down",
    ]


def test_a_large_pool_logs_only_a_few_failures_and_its_summary(caplog: pytest.LogCaptureFixture) -> None:
    healths = [a_verdict(f"n{number}", Status.UP if number % 10 else Status.DOWN) for number in range(1000)]
    *failures, summary = startup_log(healths, caplog)
    assert [text.partition(" ")[2] for text in failures] == ["is down"] * MAX_FIRST_FAILURES
    assert summary == "pool main (iri): 900 of 1,000 nodes serve, 100 down"


def test_a_node_on_standby_does_not_count_as_serving() -> None:
    shown = snapshot([OWN, DEAD, BACKUP], [a_server("own"), a_server("backup", backup=True)])
    heading, row = (line.split() for line in pools_listing(pool_rows(shown, now=T0)).lines())
    cells = dict(zip(heading, row, strict=True))
    assert (cells["UP"], cells["SERVING"], cells["STANDBY"]) == ("2", "1", "1")
    assert pool_states(shown, RequestCounts(), T0) == {"main": PoolState(nodes=3, serving=1, standby=1)}


def test_a_pool_that_has_only_its_backup_left_is_not_reported_as_empty() -> None:
    assert serving(snapshot([DEAD, BACKUP], [a_server("backup", backup=True)])) == {"main": 1}
