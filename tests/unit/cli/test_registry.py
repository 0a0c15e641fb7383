from __future__ import annotations

import json
from pathlib import Path

from support.daemon.daemon_double import Command, DaemonDouble, an_iri


def lose(daemon: DaemonDouble, *names: str) -> None:
    daemon.registry.lost_nodes = {name: an_iri(name) for name in names}
    daemon.refresh()


def test_a_loss_is_shown_until_it_is_confirmed(daemon: DaemonDouble, state: Path, command: Command) -> None:
    assert command("registry", "confirm").err == "the registry has lost no nodes, and no data loss is open\n"
    lose(daemon, "a", "b")
    shown = command("status")
    assert shown.code == 1
    assert "! the registry is new: 2 nodes that nobody removed are missing from it" in shown.out
    done = command("registry", "confirm")
    assert (done.code, done.out, done.err) == (0, "", "let go: a, b\n")
    assert command("status").code == 0


def test_lost_nodes_are_written_back_but_for_services_of_others(
    daemon: DaemonDouble, state: Path, command: Command
) -> None:
    lose(daemon, "a", "theirs")
    daemon.registry.foreign = frozenset({"theirs"})
    done = command("registry", "restore")
    assert done.err.startswith("written back: a\nstill kept: theirs. Others registered these services")
    assert daemon.registry.nodes.keys() == {"a"}
    assert json.loads(command("registry", "restore", "--json").out) == {"nodes": [], "left": ["theirs"]}
