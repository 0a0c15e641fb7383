"""Beacon nodes that fail, hang or lack history: duties and published messages get through, and old data is right."""

from __future__ import annotations

import asyncio
import io
import json
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import pytest

from nodegate.daemon.relay_control.process import RelayProcess
from nodegate.haproxy.contract.paths import Paths
from nodegate.lab.beacon.node import GENESIS_BALANCE
from nodegate.lab.beacon.validators import error
from nodegate.lab.outcomes import Rejected
from nodegate.policy.values import key_hash
from support import TEST_TIMEOUT, until
from support.clients.keys import add_key
from support.gateway import QUICK, ids, quick_lab
from support.sharing import ON_FILE_LOOP, per_case, per_file
from support.site import Client, Site, site

pytestmark = [pytest.mark.scenario, ON_FILE_LOOP]

DUTY = "/eth/v1/validator/attestation_data?slot=1&committee_index=0"
DUTY_ROUTE = "/eth/v1/validator/attestation_data"
ATTESTATIONS = "/eth/v2/beacon/pool/attestations"
SSZ_HEADERS = {"Content-Type": "application/octet-stream", "Eth-Consensus-Version": "electra"}


@asynccontextmanager
async def beacon_site() -> AsyncIterator[Site]:
    # Slots are short here, so a busy machine would make nodes seem to lag.
    async with site(quick_lab(interval=2.0), toml=QUICK + 'kind = "beacon"\n') as started:
        yield started


@per_file
async def shared() -> AsyncIterator[Site]:
    async with beacon_site() as started:
        yield started


@per_case
async def case(shared: Site) -> AsyncIterator[Site]:
    async with shared.case() as started:
        yield started


@per_case
async def alone() -> AsyncIterator[Site]:
    """For a case that kills a process or changes the settings."""
    async with beacon_site() as started:
        yield started


async def three_nodes(case: Site) -> tuple[Client, list[str]]:
    """Add three nodes. Return a client and their names, starting with its sticky node."""
    nodes = await case.add(3, "beacon")
    client = case.client()
    await get(client, DUTY)
    return client, sorted(ids(nodes), key=lambda name: name != client.node)


async def get(client: Client, path: str) -> tuple[int, Any]:
    response = await client.request("GET", path)
    return response.status, response.json


async def test_a_duty_reaches_the_last_working_node_and_only_failing_nodes_are_ejected(
    case: Site,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail(_now: object) -> None:
        raise Rejected(error(500, "Could not get the head state"))

    client, names = await three_nodes(case)
    own, second, third = names
    for _ in range(5):
        assert (await get(client, f"{DUTY_ROUTE}?slot=x"))[0] == 400
    assert sum(case.lab.node(name).requests[DUTY_ROUTE] for name in names) == 6, "not retried"

    for name in (own, second):
        # Only validators' routes call it.
        monkeypatch.setattr(case.lab.node(name).simulated, "_require_synced", fail)
    assert (await get(client, DUTY))[0] == 200

    async def is_ejected() -> bool:
        assert (await get(client, DUTY))[0] == 200
        return "internal errors: validator_reads" in json.dumps((await case.gateway.nodes())[own])

    await until(is_ejected, what="the client's node is ejected", every=0.1)
    await case.gateway.until_serving(third)

    monkeypatch.undo()
    await case.gateway.until_serving(second, third)
    await get(client, DUTY)
    await case.lab.fault(client.node, "hang")
    assert (await get(client, DUTY))[0] == 200


async def test_a_node_that_cannot_build_blocks_is_ejected_although_its_probes_pass(case: Site) -> None:
    client, names = await three_nodes(case)
    block = "/eth/v3/validator/blocks/1?randao_reveal=0xc0"
    await case.gateway.until_history(*names, lane="read.validators.only")
    await get(client, block)
    builder = client.node
    await case.lab.fault(builder, "dead-execution")
    for _ in range(4):
        assert (await get(client, block))[0] == 200
    await case.gateway.until_out(builder, "new_block fails with status 500")


async def test_a_signed_message_is_published_once_by_every_node_that_can(alone: Site) -> None:
    client, names = await three_nodes(alone)
    own, second, _ = names

    async def publish(path: str, body: bytes, headers: dict[str, str] = SSZ_HEADERS) -> int:
        return (await client.request("POST", path, data=io.BytesIO(body), headers=headers)).status

    def copies(body: bytes) -> list[int]:
        """How often each node has published this message."""
        return [sum(each.body == body for each in alone.lab.node(name).simulated.published) for name in names]

    for path, body in (
        ("/eth/v2/beacon/blocks?broadcast_validation=gossip", bytes(range(256)) * 24_000),
        ("/eth/v2/beacon/blinded_blocks", b"blinded"),
        (ATTESTATIONS, b"attestation"),
        ("/eth/v2/validator/aggregate_and_proofs", b"aggregate"),
        ("/eth/v1/beacon/pool/sync_committees", b"sync message"),
    ):
        assert await publish(path, body) == 200
        await until(lambda body=body: copies(body) == [1, 1, 1], what=f"all nodes have {path}")
    assert await publish(ATTESTATIONS, b"[]", {"Content-Type": "application/json"}) == 400

    relay = await RelayProcess(Paths(directory=alone.gateway.state / "haproxy"), lambda: True).state()
    assert relay is not None
    await alone.gateway.kill()  # so that neither the relay nor the nodes are replaced
    await alone.lab.fault(own, "hang")
    await alone.lab.fault(second, "dead-execution")
    assert await publish("/eth/v2/beacon/blocks", b"block") == 200
    assert copies(b"block") == [0, 0, 1]

    for name in (own, second):
        await alone.lab.heal(name)
    os.kill(relay["pid"], signal.SIGKILL)
    for body in (b"without the relay", b"large" * 40_000):
        assert await publish("/eth/v2/beacon/blocks", body) == 200
        assert sum(copies(body)) == 1


async def test_old_slots_come_only_from_nodes_that_have_them_and_an_empty_slot_stays_404(case: Site) -> None:
    client, names = await three_nodes(case)
    own, second, complete = names
    old = int((await get(client, "/eth/v1/node/syncing"))[1]["data"]["head_slot"]) - 5000
    case.lab.node(own).simulated.chain.empty_slots.add(old + 3)
    for name in (own, second):
        await case.lab.fault(name, "checkpoint-synced", milestones=200)
    await case.gateway.until_history(complete, lane="blocks")

    async def is_routed() -> bool:
        _, state = await get(client, f"/eth/v1/beacon/states/{old}/validators/2")
        return bool(state["data"]["balance"] == str(GENESIS_BALANCE + old))

    await until(is_routed, what="the guard knows the nodes' history")
    for slot in range(old, old + 6):
        for route in ("v2/beacon/blocks", "v1/beacon/headers", "v1/beacon/rewards/blocks"):
            assert (await get(client, f"/eth/{route}/{slot}"))[0] == (404 if slot == old + 3 else 200)
        _, state = await get(client, f"/eth/v1/beacon/states/{slot}/validators/1")
        assert state["data"]["balance"] == str(GENESIS_BALANCE + slot)

    await case.lab.fault(complete, "checkpoint-synced", milestones=200)

    async def is_refused() -> bool:
        status, body = await get(client, f"/eth/v2/beacon/blocks/{old + 10}")
        return status == 503 and "(rule old-blocks)" in body["message"]

    await until(is_refused, what="no node has the slot")
    assert (await get(client, f"/eth/v1/beacon/states/{old + 10}/validators/1"))[0] == 503
    assert (await get(client, "/eth/v2/beacon/blocks/0"))[0] == 200


async def test_an_empty_slot_stays_404_when_one_of_the_nodes_has_just_died(case: Site) -> None:
    client, names = await three_nodes(case)
    own, *others = names
    slot = int((await get(client, "/eth/v1/node/syncing"))[1]["data"]["head_slot"]) - 10
    case.lab.node(own).simulated.chain.empty_slots.add(slot)
    for name in others:
        await case.lab.fault(name, "refuse")
        assert [(await get(client, f"/eth/v2/beacon/blocks/{slot}"))[0] for _ in range(5)] == [404] * 5
        await case.gateway.until_out(name)
        await case.lab.heal(name)
        await case.gateway.until_serving(*names)


async def test_revoking_a_key_closes_its_event_streams_and_no_others(alone: Site) -> None:
    client, _ = await three_nodes(alone)
    gateway = alone.gateway
    policy = gateway.home / "keys.toml"

    async def apply(disabled: bool) -> None:
        key = f'hash = "{key_hash(b"in-the-policy")}"\ndisabled = {json.dumps(disabled)}\n'
        policy.write_text(f'kind = "beacon"\n[keys.listed]\n{key}')
        result = await gateway.cli("policy", "apply", str(policy))
        assert result.code == 0, result.err

    await apply(disabled=False)
    events = "/eth/v1/events?topics=head"
    async with (
        client.session.get(await add_key(gateway, "revoked") + events) as revoked,
        client.session.get(await add_key(gateway, "kept") + events) as kept,
        client.session.get(gateway.url + events, headers={"X-Api-Key": "in-the-policy"}) as listed,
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


async def test_state_downloads_of_one_client_use_all_nodes_and_pages_can_read_their_headers(
    case: Site,
) -> None:
    client, names = await three_nodes(case)
    for name in names:
        await case.lab.fault(name, "slow", seconds=0.4)

    async def download() -> str:
        url = f"{case.gateway.url}/eth/v2/debug/beacon/states/finalized"
        async with client.session.get(url, headers={"Origin": "https://app.example"}) as response:
            assert "*" in response.headers["Access-Control-Expose-Headers"].split(", ")
            return response.headers["X-Nodegate-Node"]

    assert set(await asyncio.gather(download(), download(), download())) == set(names)
