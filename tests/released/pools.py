"""A gateway whose pools have unequal nodes, and events about its nodes and clients."""

from __future__ import annotations

import socket
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Any

import aiohttp
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from nodegate.daemon.audit_log.spool import spool
from nodegate.lab.lab import Lab
from nodegate.lab.server import NodeServer
from nodegate.monitoring.telemetry.audit import audit_event
from nodegate.monitoring.telemetry.events import Kind
from released.life import BASE_PORT, picked
from released.records import read_json
from support import until
from support.gateway import Gateway
from support.hosts.hostimage import CACHE
from support.nodes.mixed_pool import Recorder
from support.nodes.rebased_pool import extend, pay, still_lab
from support.shared import locked

# What a gateway has learned about a node is tied to its URL, so the tests need the ports of the record.
ARCHIVE_PORT, RESTORED_PORT, OWN_PORT, VOLUNTEER_PORT = range(BASE_PORT + 20, BASE_PORT + 24)

SETTINGS = """
[probe]
interval = 0.25
timeout = 5.0

[alerts]
keep_days = 3650

[pools.main]
kind = "rebased"

[pools.mixed]
kind = "evm"
paths = ["/mixed"]
affinity = false
credential_headers = ["X-Tenant"]
"""
OWN_PATH = "/rpc/"
NODES: dict[str, dict[str, Any]] = {
    "archive": {"kind": "rebased", "url": f"http://127.0.0.1:{ARCHIVE_PORT}"},
    "restored": {"kind": "rebased", "url": f"http://127.0.0.1:{RESTORED_PORT}"},
    "own": {"kind": "evm", "pool": "mixed", "url": f"http://127.0.0.1:{OWN_PORT}{OWN_PATH}"},
    "volunteer": {
        "kind": "evm",
        "pool": "mixed",
        "url": f"http://127.0.0.1:{VOLUNTEER_PORT}",
        "labels": {"volunteer": "anna", "probation": "passed"},
    },
}
MAX_CONNECTIONS = 10
EVENT_KINDS = {"neighbour-added", "neighbour-removed", "connections-refused"}


@dataclass
class Nodes:
    """The running `NODES`. `restored` began from a snapshot, and `own` responds only at `OWN_PATH`."""

    lab: Lab
    archive: NodeServer
    restored: NodeServer
    own: Recorder
    volunteer: Recorder


@asynccontextmanager
async def nodes_on_fixed_ports() -> AsyncIterator[Nodes]:
    """Start the nodes, once no other process has them."""
    with locked(CACHE / "released-ports.lock"):
        async with still_lab() as lab, aiohttp.ClientSession() as session:
            archive = await lab.add("rebased", port=ARCHIVE_PORT)
            restored = await lab.add("rebased", port=RESTORED_PORT)
            pay(archive)  # its coins are older than the snapshot, so the restored node does not list them
            extend(archive, 60)
            await lab.fault(restored.id, "restored-bare", milestones=40)
            upstream = await lab.add("evm")
            own = Recorder("own", "evm", upstream.url, session)
            volunteer = Recorder("volunteer", "evm", upstream.url, session)

            async def at_own_path(request: web.BaseRequest) -> web.Response:
                if request.path != OWN_PATH:
                    return web.Response(status=404)
                return await own.handle(request.clone(rel_url="/"))

            async with (
                RawTestServer(at_own_path, port=OWN_PORT),
                RawTestServer(volunteer.handle, port=VOLUNTEER_PORT),
            ):
                yield Nodes(lab, archive, restored, own, volunteer)


async def fill(gateway: Gateway) -> None:
    """Let a running gateway with `SETTINGS` learn what the nodes keep, and cause the events."""
    for name, fields in NODES.items():
        await gateway.api("POST", "/api/v1/nodes", {"id": name, **fields})
    await gateway.until_serving(*NODES)
    await gateway.until_history("archive")
    await until(lambda: _has_stored_findings(gateway), what="the restored node's gaps are stored")
    _report_neighbours(gateway)
    await _exceed_connection_limit(gateway)


def _has_stored_findings(gateway: Gateway) -> bool:
    consensus = gateway.state / "consensus.json"
    histories = gateway.state / "histories.json"
    if not consensus.exists() or not histories.exists():
        return False
    partial_indexes = read_json(consensus)["pools"].get("main", {}).get("partial_indexes")
    return bool(partial_indexes) and read_json(histories)["nodes"].keys() >= {"archive", "restored"}


def _report_neighbours(gateway: Gateway) -> None:
    """Spool the dashboard's audit entries, because its actions need a browser."""
    details = {"pool": "main", "neighbour": "tcp://192.0.2.77:15600", "survives_restart": False}
    for kind in (Kind.NEIGHBOUR_ADDED, Kind.NEIGHBOUR_REMOVED):
        spool(gateway.state, audit_event(time.time(), kind, "node/archive", "a neighbour changed", **details))


async def _exceed_connection_limit(gateway: Gateway) -> None:
    for kind in ("rebased", "evm"):  # the gateway applies the highest limit of its policies
        policy = f'kind = "{kind}"\n[client]\nmax_connections = {MAX_CONNECTIONS}\n'
        await gateway.api("PUT", f"/api/v1/policies/{kind}", {"toml": policy, "file": f"{kind}.toml"})
    host, port = gateway.listen.split(":")
    with ExitStack() as connections:

        async def connect_until_reported() -> bool:
            for _ in range(MAX_CONNECTIONS):
                connection = socket.create_connection((host, int(port)), source_address=("127.40.0.9", 0))
                connections.enter_context(connection)
            return {row["kind"] for row in await events(gateway)} == EVENT_KINDS

        await until(connect_until_reported, what="all events are logged", every=1.0)


async def events(gateway: Gateway) -> list[dict[str, Any]]:
    """The logged events of `EVENT_KINDS`."""
    rows = (await gateway.api("GET", "/api/v1/events?limit=10000"))["events"]
    fields = ("id", "at", "kind", "severity", "subject", "text", "data")
    return [picked(row, *fields) for row in rows if row["kind"] in EVENT_KINDS]
