"""Beacon nodes that fail, hang or lack history: duties and published messages get through, and old data is right."""

from __future__ import annotations

import asyncio
import io
import json
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import aiohttp
import pytest

from nodegate.daemon.relay_control.process import RelayProcess
from nodegate.haproxy.contract.paths import Paths
from nodegate.lab.beacon.node import GENESIS_BALANCE, BeaconNode
from nodegate.lab.beacon.validators import error
from nodegate.lab.lab import Lab
from nodegate.lab.outcomes import Rejected
from nodegate.policy.values import key_hash
from support import TEST_TIMEOUT, until
from support.clients.keys import add_key
from support.gateway import Gateway, ids, quick_lab

pytestmark = pytest.mark.scenario

DUTY = "/eth/v1/validator/attestation_data?slot=1&committee_index=0"
DUTY_ROUTE = "/eth/v1/validator/attestation_data"
ATTESTATIONS = "/eth/v2/beacon/pool/attestations"
SSZ_HEADERS = {"Content-Type": "application/octet-stream", "Eth-Consensus-Version": "electra"}


@dataclass(frozen=True)
class Fleet:
    """Three beacon nodes behind a gateway with sticky sessions. The client's own node is the first of `names`."""

    lab: Lab
    gateway: Gateway
    session: aiohttp.ClientSession
    names: list[str]

    def node(self, name: str) -> BeaconNode:
        node = self.lab.node(name).simulated
        assert isinstance(node, BeaconNode)
        return node

    async def get(self, path: str) -> tuple[int, Any]:
        async with self.session.get(self.gateway.url + path) as response:
            return response.status, await response.json()

    async def publish(self, path: str, body: bytes, headers: dict[str, str] = SSZ_HEADERS) -> int:
        async with self.session.post(
            self.gateway.url + path, data=io.BytesIO(body), headers=headers
        ) as response:
            return response.status

    def copies(self, body: bytes) -> list[int]:
        """How often each node has published this message."""
        return [sum(each.body == body for each in self.node(name).published) for name in self.names]


@asynccontextmanager
async def beacon_fleet() -> AsyncIterator[Fleet]:
    # Slots are short here, so a busy machine would make nodes seem to lag.
    async with aiohttp.ClientSession() as session, quick_lab(interval=2.0) as lab:
        nodes = await lab.start(3, "beacon")
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            async with session.get(gateway.url + DUTY) as response:
                own = response.headers["X-Nodegate-Node"]
            yield Fleet(lab, gateway, session, sorted(ids(nodes), key=lambda name: name != own))


async def test_a_duty_reaches_the_last_working_node_and_only_failing_nodes_are_ejected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail(_now: object) -> None:
        raise Rejected(error(500, "Could not get the head state"))

    async with beacon_fleet() as fleet:
        own, second, third = fleet.names
        for _ in range(5):
            assert (await fleet.get(f"{DUTY_ROUTE}?slot=x"))[0] == 400
        assert sum(fleet.lab.node(name).requests[DUTY_ROUTE] for name in fleet.names) == 6, "not retried"

        for name in (own, second):
            monkeypatch.setattr(fleet.node(name), "_require_synced", fail)  # only validators' routes call it
        assert (await fleet.get(DUTY))[0] == 200

        async def is_ejected() -> bool:
            assert (await fleet.get(DUTY))[0] == 200
            return "internal errors: validator_reads" in json.dumps((await fleet.gateway.nodes())[own])

        await until(is_ejected, what="the client's node is ejected", every=0.1)
        await fleet.gateway.until_serving(third)

        monkeypatch.undo()
        await fleet.gateway.until_serving(second, third)
        async with fleet.session.get(fleet.gateway.url + DUTY) as response:
            await fleet.lab.fault(response.headers["X-Nodegate-Node"], "hang")
        assert (await fleet.get(DUTY))[0] == 200


async def test_a_node_that_cannot_build_blocks_is_ejected_although_its_probes_pass() -> None:
    async with beacon_fleet() as fleet:
        block = "/eth/v3/validator/blocks/1?randao_reveal=0xc0"
        await fleet.gateway.until_history(*fleet.names, lane="read.validators.only")
        async with fleet.session.get(fleet.gateway.url + block) as response:
            builder = response.headers["X-Nodegate-Node"]
        await fleet.lab.fault(builder, "dead-execution")
        for _ in range(4):
            assert (await fleet.get(block))[0] == 200
        await fleet.gateway.until_out(builder, "new_block fails with status 500")


async def test_a_signed_message_is_published_once_by_every_node_that_can() -> None:
    async with beacon_fleet() as fleet:
        own, second, _ = fleet.names
        for path, body in (
            ("/eth/v2/beacon/blocks?broadcast_validation=gossip", bytes(range(256)) * 24_000),
            ("/eth/v2/beacon/blinded_blocks", b"blinded"),
            (ATTESTATIONS, b"attestation"),
            ("/eth/v2/validator/aggregate_and_proofs", b"aggregate"),
            ("/eth/v1/beacon/pool/sync_committees", b"sync message"),
        ):
            assert await fleet.publish(path, body) == 200
            await until(lambda body=body: fleet.copies(body) == [1, 1, 1], what=f"all nodes have {path}")
        assert await fleet.publish(ATTESTATIONS, b"[]", {"Content-Type": "application/json"}) == 400

        relay = await RelayProcess(Paths(directory=fleet.gateway.state / "haproxy"), lambda: True).state()
        assert relay is not None
        await fleet.gateway.kill()  # so that neither the relay nor the nodes are replaced
        await fleet.lab.fault(own, "hang")
        await fleet.lab.fault(second, "dead-execution")
        assert await fleet.publish("/eth/v2/beacon/blocks", b"block") == 200
        assert fleet.copies(b"block") == [0, 0, 1]

        for name in (own, second):
            await fleet.lab.heal(name)
        os.kill(relay["pid"], signal.SIGKILL)
        for body in (b"without the relay", b"large" * 40_000):
            assert await fleet.publish("/eth/v2/beacon/blocks", body) == 200
            assert sum(fleet.copies(body)) == 1


async def test_old_slots_come_only_from_nodes_that_have_them_and_an_empty_slot_stays_404() -> None:
    async with beacon_fleet() as fleet:
        own, second, complete = fleet.names
        old = int((await fleet.get("/eth/v1/node/syncing"))[1]["data"]["head_slot"]) - 5000
        fleet.node(own).chain.empty_slots.add(old + 3)
        for name in (own, second):
            await fleet.lab.fault(name, "checkpoint-synced", milestones=200)
        await fleet.gateway.until_history(complete, lane="blocks")

        async def is_routed() -> bool:
            _, state = await fleet.get(f"/eth/v1/beacon/states/{old}/validators/2")
            return bool(state["data"]["balance"] == str(GENESIS_BALANCE + old))

        await until(is_routed, what="the guard knows the nodes' history")
        for slot in range(old, old + 6):
            for route in ("v2/beacon/blocks", "v1/beacon/headers", "v1/beacon/rewards/blocks"):
                assert (await fleet.get(f"/eth/{route}/{slot}"))[0] == (404 if slot == old + 3 else 200)
            _, state = await fleet.get(f"/eth/v1/beacon/states/{slot}/validators/1")
            assert state["data"]["balance"] == str(GENESIS_BALANCE + slot)

        await fleet.lab.fault(complete, "checkpoint-synced", milestones=200)

        async def is_refused() -> bool:
            status, body = await fleet.get(f"/eth/v2/beacon/blocks/{old + 10}")
            return status == 503 and "(rule old-blocks)" in body["message"]

        await until(is_refused, what="no node has the slot")
        assert (await fleet.get(f"/eth/v1/beacon/states/{old + 10}/validators/1"))[0] == 503
        assert (await fleet.get("/eth/v2/beacon/blocks/0"))[0] == 200


async def test_an_empty_slot_stays_404_when_one_of_the_nodes_has_just_died() -> None:
    async with beacon_fleet() as fleet:
        own, *others = fleet.names
        slot = int((await fleet.get("/eth/v1/node/syncing"))[1]["data"]["head_slot"]) - 10
        fleet.node(own).chain.empty_slots.add(slot)
        for name in others:
            await fleet.lab.fault(name, "refuse")
            assert [(await fleet.get(f"/eth/v2/beacon/blocks/{slot}"))[0] for _ in range(5)] == [404] * 5
            await fleet.gateway.until_out(name)
            await fleet.lab.heal(name)
            await fleet.gateway.until_serving(*fleet.names)


async def test_revoking_a_key_closes_its_event_streams_and_no_others() -> None:
    async with beacon_fleet() as fleet:
        gateway = fleet.gateway
        policy = gateway.home / "keys.toml"

        async def apply(disabled: bool) -> None:
            key = f'hash = "{key_hash(b"in-the-policy")}"\ndisabled = {json.dumps(disabled)}\n'
            policy.write_text(f'kind = "beacon"\n[keys.listed]\n{key}')
            result = await gateway.cli("policy", "apply", str(policy))
            assert result.code == 0, result.err

        await apply(disabled=False)
        events = "/eth/v1/events?topics=head"
        async with (
            fleet.session.get(await add_key(gateway, "revoked") + events) as revoked,
            fleet.session.get(await add_key(gateway, "kept") + events) as kept,
            fleet.session.get(gateway.url + events, headers={"X-Api-Key": "in-the-policy"}) as listed,
            asyncio.timeout(TEST_TIMEOUT),
        ):
            gateway.config.write_text(gateway.config.read_text() + '[pools.other]\nkind = "evm"\n')
            assert (await gateway.cli("reload")).code == 0  # the streams are now in an old worker
            await gateway.api("DELETE", "/api/v1/keys/revoked")
            with pytest.raises(aiohttp.ClientError):
                await revoked.read()
            await apply(disabled=True)
            with pytest.raises(aiohttp.ClientError):
                await listed.read()
            kept.content.read_nowait()
            assert await kept.content.readany()


async def test_state_downloads_of_one_client_use_all_nodes_and_pages_can_read_their_headers() -> None:
    async with beacon_fleet() as fleet:
        for name in fleet.names:
            await fleet.lab.fault(name, "slow", seconds=0.4)

        async def download() -> str:
            url = f"{fleet.gateway.url}/eth/v2/debug/beacon/states/finalized"
            async with fleet.session.get(url, headers={"Origin": "https://app.example"}) as response:
                assert "*" in response.headers["Access-Control-Expose-Headers"].split(", ")
                return response.headers["X-Nodegate-Node"]

        assert set(await asyncio.gather(download(), download(), download())) == set(fleet.names)
