"""Ban propagation: the time from a node blocking a client until the last gateway refuses it."""

from __future__ import annotations

import asyncio
import statistics
import time
import tomllib

import aiohttp

from bench.harness.consulscene import BODY, HEADERS, REQUEST_TIMEOUT, Pollers, register, scene
from bench.harness.figures import Figure, Outcome
from bench.harness.rig import Daemon

GATEWAYS = 3
ROUNDS = 20
POLL_INTERVAL = 0.002
"""Seconds between requests to one gateway; this is the figure's resolution."""
PEERS = 'peers = "127.0.0.1:{peers}"'
SETTINGS = """\
[gateway]
access_log = false
[registry]
url = "{url}"
[cluster]
%s
[remote_firewall]
listen = "127.0.0.1:{blocks}"
[probe]
interval = {interval}
[pools.main]
kind = "iri"
"""
POLICY = 'kind = "iri"\n[client]\ntrusted_proxies = ["127.0.0.0/8"]\n'
"""Requests come from the loopback and name their client in X-Forwarded-For."""


async def measure(*, peers: bool) -> Outcome:
    """Measure with or without HAProxy peers; bans always propagate through Consul too."""
    settings = SETTINGS % (PEERS if peers else "")
    async with scene(1, GATEWAYS, settings=settings, policy=POLICY) as (consul, labs, daemons):
        register(consul, "n1", labs[0])
        for daemon in daemons:
            async with Pollers(daemon.url, 1) as clients:
                await clients.wait_for_response("n1")
        config = tomllib.loads((daemons[0].state.parent / "nodegate.toml").read_text(encoding="utf-8"))
        firewall = f"http://{config['remote_firewall']['listen']}/block_addresses"
        async with aiohttp.ClientSession(
            trust_env=False, headers=HEADERS, timeout=REQUEST_TIMEOUT
        ) as session:
            durations = [
                await _round(session, firewall, daemons, f"203.0.113.{turn}") for turn in range(ROUNDS)
            ]
    way = "HAProxy peers and Consul" if peers else "Consul alone"
    return Outcome(
        figures=(
            Figure(
                what=f"blocked by a node to refused by {GATEWAYS} gateways, {way}, slowest of {ROUNDS}",
                value=max(durations) * 1000,
                unit="ms",
                at_most=1000,
            ),
            Figure(what="the same, p50", value=statistics.median(durations) * 1000, unit="ms"),
        ),
        details={
            f"blocked_ms_{'peers' if peers else 'consul'}": [round(each * 1000, 1) for each in durations]
        },
    )


async def _round(session: aiohttp.ClientSession, firewall: str, daemons: list[Daemon], client: str) -> float:
    """Seconds from the node's request to the first refusal by the last gateway."""
    polls = [asyncio.create_task(_refused(session, daemon.url, client)) for daemon in daemons]
    await asyncio.sleep(0.1)  # each gateway serves the client
    block = {"source_address": client, "destination_port": 1, "ttl": 600}
    began = time.monotonic()
    async with session.post(firewall, json={"addresses": [block]}) as response:
        response.raise_for_status()
    return max(await asyncio.gather(*polls)) - began


async def _refused(session: aiohttp.ClientSession, url: str, client: str) -> float:
    """The time at which the gateway first refused the client as banned."""
    while True:
        async with session.post(url, data=BODY, headers={"X-Forwarded-For": client}) as response:
            await response.read()
            if response.headers.get("X-Nodegate-Rule") == "banned":
                return time.monotonic()
        await asyncio.sleep(POLL_INTERVAL)
