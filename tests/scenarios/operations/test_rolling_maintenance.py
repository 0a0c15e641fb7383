"""The rolling upgrade guide, followed under load: `nodegate nodes roll`, and the restart of a single gateway."""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

import pytest

from nodegate import __version__
from nodegate.lab.control import Control
from support.gateway import Gateway, flowing, ids, quick_lab, served_by, unharmed
from support.manual import Page
from support.shell import Operator

pytestmark = pytest.mark.scenario

GUIDE = Page.read("guides/rolling-upgrades.md")

SSH = """
set -e
echo "$@" >> ssh.log
call() { curl -fsS -o /dev/null -H 'Content-Type: application/json' "$@" "$LAB/nodes/$NODEGATE_NODE/fault"; }
call -X PUT -d '{"fault": "refuse"}'
call -X DELETE
"""
"""Replaces `ssh`: logs its arguments, and restarts the lab node, which closes its port and resets its connections."""


async def test_five_nodes_are_restarted_one_after_the_other_without_a_failed_request() -> None:
    async with quick_lab() as lab:
        await lab.start(5)
        control = Control(lab)
        preview, roll, verify = GUIDE.section("Upgrade nodes").commands()
        async with Gateway(lab.nodes) as gateway:
            ssh = gateway.home / "ssh"
            ssh.write_text(f"#!/bin/sh\nLAB={await control.start()}\n{SSH}")
            ssh.chmod(0o755)
            path = f"{gateway.home}:{Path(sys.executable).parent}:{os.environ['PATH']}"
            operator = Operator(gateway, {"PATH": path})
            await gateway.until_serving(*ids(lab.nodes))
            async with gateway.load() as stream:
                await flowing(stream)
                assert json.loads(await operator.run(f"{preview} --json"))["left"] == ids(lab.nodes)
                assert json.loads(await operator.run(f"{roll} --json")) == {
                    "done": ids(lab.nodes),
                    "left": [],
                    "drained": None,
                    "skipped": [],
                    "error": None,
                }
                await served_by(stream, *ids(lab.nodes))
                remote = "root@127.0.0.1 apt-get install --yes geth && systemctl restart geth"
                assert (gateway.home / "ssh.log").read_text().splitlines() == [remote] * 5
                listed = await operator.run(verify)
                assert all(node in listed for node in ids(lab.nodes))

                fails = 'test "$NODEGATE_NODE" != iri-2'
                stopped = await gateway.cli("nodes", "roll", "iri-1", "iri-2", "iri-3", "--run", fails)
                assert stopped.code == 4, stopped
                assert "the command for iri-2 ended with exit code 1\ndone: iri-1\n" in stopped.err
                await flowing(stream)
            unharmed(stream.report())
            rows = await gateway.nodes()
            assert [name for name, row in rows.items() if row["intent"] == "drain"] == ["iri-2"]
        await control.stop()


async def test_a_single_gateway_is_restarted_for_an_upgrade_without_a_failed_request() -> None:
    *_, verify = GUIDE.section("Upgrade a gateway").commands()
    # test_setup_changes.py runs the other commands under systemd. This test takes the guide's other way, SIGTERM.
    async with quick_lab() as lab:
        await lab.start(2)
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            master = gateway.haproxy_pids[0]
            async with gateway.load() as stream:
                await flowing(stream)
                await gateway.restart()
                assert __version__ in await Operator(gateway).until_success(verify)
                await served_by(stream, *ids(lab.nodes))
            unharmed(stream.report())
            assert gateway.haproxy_pids[0] == master
