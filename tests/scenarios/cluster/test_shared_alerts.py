"""Gateways of one Consul send one alert for one cause."""

from __future__ import annotations

import json
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from support import free_port, until
from support.cluster.consul import ConsulAgent, consul_binary
from support.gateway import QUICK, Gateway, quick_lab

pytestmark = pytest.mark.scenario

TOML = """
[registry]
url = "{consul}"

[cluster]
name = "{name}"
service = "{service}"

[alerts]
group = 0

[alerts.rules.node-down]
hold = 0
clear = 1

[alerts.channels.file]
kind = "command"
command = ["/bin/sh", "-c", "cat >> {alert_log}; echo >> {alert_log}"]
"""


def notifications(file: Path) -> list[tuple[str, str]]:
    """What the channel was given about nodes that are down: status and subject."""
    documents: list[dict[str, Any]] = [
        json.loads(line) for line in (file.read_text() if file.exists() else "").split("\n") if line
    ]
    return [(one["status"], one["alerts"][0]["subject"]) for one in documents if one["rule"] == "node-down"]


async def test_a_dead_node_is_one_alert_and_its_return_another(tmp_path: Path) -> None:
    consul_binary()
    file = tmp_path / "alerts"
    service = f"gw{free_port()}"
    async with AsyncExitStack() as stack:
        consul = stack.enter_context(ConsulAgent())
        lab = await stack.enter_async_context(quick_lab())
        await lab.start(3)
        gateways = []
        for name in ("east", "west"):
            toml = TOML.format(consul=consul.url, name=name, service=service, alert_log=file) + QUICK
            gateways.append(await stack.enter_async_context(Gateway(toml=toml)))
        east, west = gateways
        for node in lab.nodes:
            await east.api("POST", "/api/v1/nodes", {"id": node.id, "url": node.url, "kind": "iri"})
        sick = lab.nodes[0].id
        for gateway in gateways:
            await gateway.until_serving(*(node.id for node in lab.nodes))

        async def two_live() -> bool:
            documents = [await gateway.api("GET", "/api/v1/gateways") for gateway in gateways]
            return [sum(row["alive"] for row in each["gateways"]) for each in documents] == [2, 2]

        await until(two_live, what="each gateway knows the other one")

        await lab.fault(sick, "refuse")
        await until(lambda: notifications(file) == [("firing", f"node/{sick}")], what="one gateway notifies")

        async def known_to_both() -> bool:
            rows = [
                row
                for gateway in gateways
                for row in (await gateway.api("GET", "/api/v1/alerts"))["alerts"]
                if row["rule"] == "node-down" and row["told_at"]
            ]
            return len(rows) == 2 and sorted(bool(row["told_by"]) for row in rows) == [False, True]

        await until(known_to_both, what="the other gateway knows that it was sent")
        await lab.heal(sick)
        both = [("firing", f"node/{sick}"), ("resolved", f"node/{sick}")]
        await until(lambda: notifications(file) == both, what="the resolution is sent")

        # What is silenced on one gateway is silent on the other.
        silence = {"rule": "node-down", "subject": f"node/{sick}", "seconds": 600}
        await east.api("POST", "/api/v1/alerts/silences", silence)

        async def silent_everywhere() -> bool:
            document = await west.api("GET", "/api/v1/alerts")
            return [row["gateway"] for row in document["silences"]] == ["east"]

        await until(silent_everywhere, what="west has the silence of east")
        listed = await west.cli("alerts", "list")
        assert "on east" in listed.out
        assert (
            "silence 1 was made on gateway east: end it there"
            in (await west.cli("alerts", "unsilence", "1")).err
        )
    assert notifications(file) == both
