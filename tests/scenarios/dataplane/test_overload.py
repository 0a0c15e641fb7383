"""Load shedding: an overloaded lane refuses at once what it could not serve in time, but not bursts or indexers."""

from __future__ import annotations

import asyncio
import itertools
import json
import re

import pytest

from nodegate.haproxy.runtime.socket import RuntimeSocket
from support import until
from support.dataplane.dataplane_support import Node, Response
from support.dataplane.policy_rig import BEHIND, PolicyRig, rule

pytestmark = pytest.mark.scenario

POLICY = BEHIND + 'trusted = ["198.51.100.0/24"]\n[classes.heavy]\nconcurrency = 2\nqueue_timeout = 120\n'
POLICY += "[methods.eth_getProof]\ntimeout = 120\n"
CALL = {"jsonrpc": "2.0", "id": 7, "method": "eth_getProof", "params": ["0x" + "11" * 20, [], "latest"]}
INDEXER = "203.0.113.1"
TRUSTED = "198.51.100.1"


class Lane:
    """Requests for a lane whose node holds every response until `release`."""

    def __init__(self, rig: PolicyRig, node: Node) -> None:
        self.rig = rig
        self.node = node
        self.requests: list[asyncio.Task[Response]] = []
        self._wallets = (f"10.0.{number // 250}.{number % 250 + 1}" for number in itertools.count())
        self._socket = RuntimeSocket(rig.driver.paths.runtime_socket)
        node.gate.clear()

    async def send(self, count: int, client: str | None = None) -> list[asyncio.Task[Response]]:
        """Send requests at once, each from a new address unless `client` is given, and wait until HAProxy has decided on all."""
        body = json.dumps(CALL).encode()
        sent = [
            asyncio.create_task(self.rig.ask(body, by=client or next(self._wallets))) for _ in range(count)
        ]
        self.requests += sent
        await until(self._all_arrived, what="each request is in the lane or refused")
        return sent

    async def until_standing(self) -> None:
        async def standing() -> bool:
            return "conn_rate(1000)=0" in await self._socket.ask("show table st_backlogs")

        await until(standing, what="the queue has stood for a second")

    async def release(self) -> list[Response]:
        self.node.gate.set()
        return await asyncio.gather(*self.requests)

    async def _all_arrived(self) -> bool:
        """The backend's own sessions would also count a request that it is about to refuse."""
        stats = await self._socket.ask("show stat")
        rows = re.findall(r"^pool_main:heavy,([^,]+),(\d+),\d+,(\d+),", stats, re.MULTILINE)
        queued = sum(int(count) for _, count, _ in rows)
        at_node = sum(int(sessions) for name, _, sessions in rows if name != "BACKEND")
        return queued + at_node == sum(not request.done() for request in self.requests)


async def test_a_standing_queue_sheds_new_requests_and_serves_those_in_it() -> None:
    async with PolicyRig(POLICY, kind="evm") as rig:
        lane = Lane(rig, await rig.serve())
        admitted = [*await lane.send(3), *await lane.send(8)]  # as many as this lane always takes
        await lane.until_standing()
        [late] = await lane.send(1)
        assert late.done()
        shed = late.result()
        assert (shed.status, rule(shed)) == (503, "queue")
        assert (shed.json["id"], shed.json["error"]["code"]) == (7, -32603)
        assert "overloaded" in shed.json["error"]["message"]
        assert 1 <= int(shed.headers["retry-after"]) <= 120

        [trusted] = await lane.send(1, TRUSTED)
        responses = await lane.release()
        assert {request.result().status for request in [*admitted, trusted]} == {200}
        assert len(lane.node.requests) == sum(response.status == 200 for response in responses)
        assert (await rig.ask(json.dumps(CALL).encode())).status == 200
        assert (await rig.driver.firewall.tables()).bans == ()


async def test_an_indexer_that_fills_the_queue_is_not_shed_and_neither_are_wallets_beside_it() -> None:
    async with PolicyRig(POLICY, kind="evm") as rig:
        lane = Lane(rig, await rig.serve())
        await lane.send(100, INDEXER)
        await lane.send(1)
        await lane.until_standing()
        await lane.send(100, INDEXER)
        await lane.send(2)
        assert {response.status for response in await lane.release()} == {200}


async def test_many_busy_clients_together_are_shed() -> None:
    async with PolicyRig(POLICY, kind="evm") as rig:
        lane = Lane(rig, await rig.serve())
        for number in range(1, 21):
            await lane.send(4, f"203.0.113.{number}")
        await lane.until_standing()
        late = [(await lane.send(1, f"203.0.113.{number}"))[0] for number in range(1, 21)]
        assert sum(request.done() and rule(request.result()) == "queue" for request in late) >= 12
        await lane.release()
