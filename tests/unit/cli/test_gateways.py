"""What `nodegate gateways` says of a cluster, and with which exit code."""

from __future__ import annotations

from typing import Any

import pytest

from nodegate.views.cluster import GatewayRow, GatewaysDocument
from support.daemon.daemon_double import Command, DaemonDouble

pytestmark = pytest.mark.usefixtures("state")


def row(name: str, **fields: Any) -> GatewayRow:
    given = {
        "name": name,
        "this": name == "gw1",
        "alive": True,
        "why": "",
        "since": None,
        "address": "192.0.2.1",
        "port": 14267,
        "admin": "",
        "peers": None,
        "version": "1",
        "started_at": None,
        "policies": {"iri": "0123456789"},
        "differs": (),
        "fault": None,
    }
    return GatewayRow(**{**given, **fields})


def test_a_gateway_alone_says_so(command: Command) -> None:
    done = command("gateways")
    assert (done.code, done.out) == (0, "")
    assert "not part of a cluster" in done.err


def test_all_gateways_are_rows_and_this_one_has_a_star(daemon: DaemonDouble, command: Command) -> None:
    daemon.gateways = GatewaysDocument(me="gw1", gateways=(row("gw1"), row("gw2", differs=("iri",))))
    done = command("gateways")
    cells = [line.split() for line in done.out.splitlines()[1:]]
    assert done.code == 0
    assert [line[:3] for line in cells[:1]] == [["gw1", "*", "192.0.2.1:14267"]]
    assert "iri 01234567!" in done.out
    assert "iri 01234567," not in done.out


@pytest.mark.parametrize(
    ("changes", "faults", "words"),
    [
        ({"alive": False, "why": "no answer"}, (), "dead"),
        ({"fault": "no room"}, (), "! gw2: no room"),
        ({}, ("the list cannot be read",), "! the list cannot be read"),
    ],
)
def test_a_monitoring_system_learns_of_a_dead_gateway_and_of_faults(
    daemon: DaemonDouble, command: Command, changes: dict[str, Any], faults: tuple[str, ...], words: str
) -> None:
    daemon.gateways = GatewaysDocument(me="gw1", gateways=(row("gw1"), row("gw2", **changes)), faults=faults)
    done = command("gateways")
    assert (done.code, words in done.out) == (2, True)


def test_disagreements_about_a_nodes_health_are_listed_and_are_not_a_fault(
    daemon: DaemonDouble, command: Command
) -> None:
    other = row("gw2", disagrees={"n1": "up here, down there"})
    daemon.gateways = GatewaysDocument(me="gw1", gateways=(row("gw1"), other))
    done = command("gateways")
    assert (done.code, "gw2 disagrees on n1: up here, down there" in done.out) == (0, True)
