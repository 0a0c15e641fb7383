"""Three real geth nodes, and a stranger who adds a log and its bloom bits under the real block hash."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from consistency.evm.chain import Json
from consistency.real.workload import GethWorkload
from consistency.volunteers.evm_lies import FALSE_WORD, forge_document, forge_logs
from consistency.volunteers.gateway import VolunteerGateway
from consistency.volunteers.plan import LIAR, OPERATOR, Lie, Member
from consistency.workload import Run, client_address, client_session
from nodegate.lab.loopback import LoopbackServer
from support.nodes.geth import needs_geth

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(600), needs_geth]

CLIENTS = 20
BLOCKS = 30
"""A second each: twice the time after which a node that lacks a block's logs is ejected."""


class Forger(LoopbackServer):
    """A proxy in front of a real node. It forges `eth_call` too, which no probe compares."""

    def __init__(self, upstream: str) -> None:
        super().__init__()
        self.is_lying = False
        self.forged_blooms = 0
        self._upstream = upstream

    def _runner(self) -> web.AppRunner:
        app = web.Application()
        app.router.add_post("/", self._handle)
        return web.AppRunner(app, access_log=None)

    async def _handle(self, request: web.Request) -> web.Response:
        calls = await request.json()
        async with aiohttp.request("POST", self._upstream, json=calls) as upstream:
            responses = await upstream.json()
        pairs = zip(calls, responses, strict=True) if isinstance(calls, list) else [(calls, responses)]
        for call, response in pairs:
            if self.is_lying and response.get("result"):
                response["result"] = self._forge(call, response["result"])
        return web.json_response(responses)

    def _forge(self, call: Json, result: Any) -> Any:
        if call["method"] == "eth_call":
            return FALSE_WORD
        if call["method"] == "eth_getLogs":
            return forge_logs(result, call["params"][0], {Lie.LOGS})
        if call["method"] == "eth_getBlockReceipts":
            return [forge_document(each, {Lie.LOGS}) for each in result]
        if call["method"].startswith("eth_getBlockBy"):
            self.forged_blooms += 1
            return forge_document(result, {Lie.LOGS})
        return result


async def read_state(url: str, hosts: Sequence[int]) -> dict[int, str | None]:
    """Each client calls an account without code."""
    results = {}
    for host in hosts:
        params = [{"to": f"0x{0x10000 + host:040x}", "data": "0x"}, "latest"]
        call = {"jsonrpc": "2.0", "id": 1, "method": "eth_call", "params": params}
        async with client_session(host) as session, session.post(url, json=call) as response:
            results[host] = (await response.json()).get("result")
    return results


async def test_a_forged_bloom_ejects_no_geth_node_and_wins_none_of_their_clients() -> None:
    run = Run(1, 1, 0.0)
    gateway = VolunteerGateway(run)
    async with (
        GethWorkload(run).nodes() as own,
        Forger(own.nodes["node-1"]) as forger,
        gateway.serve(replace(own, nodes={**own.nodes, LIAR: forger.url})) as url,
    ):
        members = [Member(name, OPERATOR) for name in own.nodes]
        ring = await gateway.register([*members, Member(LIAR, LIAR, is_on_probation=True)])
        hosts = [host for host in range(100) if ring.node_of(client_address(host)) != LIAR][:CLIENTS]
        forger.is_lying = True
        goal = len(run.truth.heads) + BLOCKS
        rounds = []
        while len(run.truth.heads) < goal:
            await asyncio.sleep(2.0)
            rounds.append(await read_state(url, hosts))
        ejections = await gateway.ejections()

    ejected = {each.node for each in ejections if each.node != LIAR}
    deceived = {host for results in rounds for host in hosts if results[host] == FALSE_WORD}
    print(f"{len(ejected)} of 3 geth nodes ejected; {len(deceived)} of {CLIENTS} clients got forged state")
    print(*(each.reason for each in ejections), sep="\n")
    assert forger.forged_blooms > 0
    assert not ejected
    assert not deceived
    assert set(rounds[-1].values()) == {"0x"}
