"""`nodegate nodes roll` restarts a fleet under load, and stops where it has to."""

from __future__ import annotations

import pytest

from nodegate.tools.lab.control import Control
from support.gateway import Gateway, flowing, ids, quick_lab, served_by, unharmed

pytestmark = pytest.mark.scenario

RESTART = """
set -e
call() { curl -fsS -o /dev/null -H 'Content-Type: application/json' "$@" "$LAB/nodes/$NODEGATE_NODE/fault"; }
call -X PUT -d '{"fault": "refuse"}'
call -X DELETE
"""
"""Ends the node of a lab, so that its port is closed and its connections are reset, and starts it again."""


async def test_five_nodes_are_restarted_one_after_the_other_without_a_failed_request() -> None:
    async with quick_lab() as lab:
        await lab.start(5)
        control = Control(lab)
        restart = f"LAB={await control.start()}\n{RESTART}"
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            async with gateway.load() as stream:
                await flowing(stream)
                rolled = await gateway.cli("nodes", "roll", "--pool", "main", "--run", restart, "--json")
                assert rolled.code == 0, rolled
                assert rolled.json == {
                    "done": ids(lab.nodes), "left": [], "drained": None, "skipped": [], "error": None,
                }  # fmt: skip
                await served_by(stream, *ids(lab.nodes))

                fails = 'test "$NODEGATE_NODE" != iri-2'
                stopped = await gateway.cli("nodes", "roll", "iri-1", "iri-2", "iri-3", "--run", fails)
                assert stopped.code == 4, stopped
                assert "the command for iri-2 ended with exit code 1\ndone: iri-1\n" in stopped.err
                await flowing(stream)
            unharmed(stream.report())
            rows = await gateway.nodes()
            assert [name for name, row in rows.items() if row["intent"] == "drain"] == ["iri-2"]
        await control.stop()
