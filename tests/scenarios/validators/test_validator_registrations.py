"""Validator registrations reach every own beacon node, and no block is built without the proposer's fee recipient."""

from __future__ import annotations

import io
import json
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import psutil
import pytest
from aiohttp import ClientSession

from nodegate.chains.beacon.registrations.formats import (
    BUILDER_REGISTRATIONS,
    COMMITTEE_SUBSCRIPTIONS,
    FEE_RECIPIENTS,
    SSZ,
    SYNC_SUBSCRIPTIONS,
    Topic,
)
from nodegate.chains.beacon.registrations.store import RegistrationStore, Scope
from nodegate.daemon.relay_control.process import KNOWN_MODULES
from nodegate.haproxy.runtime.alive import find_processes
from nodegate.lab.beacon.node import BeaconNode
from nodegate.lab.beacon.validators import PROPOSERS, ZERO_ADDRESS, Registrations
from nodegate.lab.lab import Lab
from support import free_port, is_running, until
from support.clients.validator_registrations import (
    ALICE,
    BOB,
    builder_registration,
    builder_ssz,
    committee_subscription,
    fee_recipient,
    sync_subscription,
)
from support.cluster.consul import ConsulAgent, consul_binary
from support.gateway import QUICK, Gateway, ids, quick_lab

pytestmark = pytest.mark.scenario

FUTURE_SLOT = 20_000_000


class Client:
    """A validator client whose validators propose every slot."""

    def __init__(self, session: ClientSession, gateway: Gateway) -> None:
        self._session = session
        self._url = gateway.url

    async def post(self, topic: Topic, body: bytes, headers: dict[str, str] | None = None) -> tuple[int, str]:
        """The status, and the message of an error, which must have the specification's format."""
        headers = {"Content-Type": "application/json", **(headers or {})}
        async with self._session.post(
            self._url + topic.path, data=io.BytesIO(body), headers=headers
        ) as response:
            if response.status == 200:
                return 200, ""
            error = await response.json()
            assert error["code"] == response.status
            return response.status, error["message"]

    async def register(self, topic: Topic, items: list[dict[str, Any]]) -> None:
        assert await self.post(topic, json.dumps(items).encode()) == (200, "")

    async def pay_to(self, address: str, validators: int = PROPOSERS) -> None:
        await self.register(FEE_RECIPIENTS, [fee_recipient(index, address) for index in range(validators)])

    async def propose(self) -> tuple[str, str]:
        """The node that has built a block, and the block's fee recipient; or the error's status and message."""
        target = f"/eth/v3/validator/blocks/{FUTURE_SLOT}?randao_reveal=0xc0"
        async with self._session.get(self._url + target) as response:
            document = await response.json()
        if response.status != 200:
            return str(response.status), document["message"]
        assert response.headers["Eth-Execution-Payload-Blinded"] == "false"
        payload = document["data"]["block"]["body"]["execution_payload"]
        return response.headers["X-Nodegate-Node"], payload["fee_recipient"]


def beacon(lab: Lab, node_id: str) -> BeaconNode:
    simulated = lab.node(node_id).simulated
    assert isinstance(simulated, BeaconNode)
    return simulated


def counts(lab: Lab, node_id: str) -> list[int]:
    held = beacon(lab, node_id).registrations
    return [len(each) for each in (held.fee_recipients, held.builder, held.committees, held.sync_committees)]


async def until_state(gateway: Gateway, node_id: str, state: str, detail: str = "") -> None:
    async def holds() -> bool:
        shown = (await gateway.api("GET", f"/api/v1/nodes/{node_id}"))["validator_registrations"]
        return bool(shown and shown["state"] == state and detail in shown["detail"])

    await until(holds, what=f"the registrations of {node_id} are {state}: {detail}", every=0.1)


@asynccontextmanager
async def three_nodes() -> AsyncIterator[tuple[Lab, Gateway, Client]]:
    async with ClientSession() as session, quick_lab() as lab:
        nodes = await lab.start(3, "beacon")
        async with Gateway(nodes, trusted=True) as gateway:
            await gateway.until_serving(*ids(nodes))
            yield lab, gateway, Client(session, gateway)


async def test_blocks_pay_the_latest_fee_recipient_whichever_process_fails() -> None:
    async with three_nodes() as (lab, gateway, client):
        first, recipient = await client.propose()
        assert recipient == ZERO_ADDRESS, "without a registration, the node's default applies"
        await client.pay_to(ALICE)

        # Without the daemon, nothing notices that a node has restarted or is ill.
        await gateway.kill()
        await client.pay_to(BOB)
        await until(
            lambda: all(beacon(lab, each.id).registrations.fee_recipients[0] == BOB for each in lab.nodes)
        )
        for fault in (None, "dead-execution", "hang", "refuse"):
            for node in lab.nodes:
                beacon(lab, node.id).registrations = Registrations()
            if fault is not None:
                await lab.fault(first, fault)
            builder, recipient = await client.propose()
            assert recipient == BOB
            assert fault is None or builder != first
        await lab.heal(first)

        await gateway.start()
        await until(
            lambda: all(counts(lab, each.id)[0] == PROPOSERS for each in lab.nodes), what="the replay"
        )

        await gateway.kill()
        (relay,) = find_processes(KNOWN_MODULES, gateway.state / "haproxy")
        psutil.Process(relay).kill()
        await until(lambda: not is_running(relay))
        assert (await client.propose())[1] == BOB
        await client.pay_to(BOB)


async def test_the_registrations_of_10000_validators_reach_a_node_that_returns_or_joins() -> None:
    validators = range(10_000)
    expected = [10_000, 10_000, 10_000, 512]
    async with three_nodes() as (lab, gateway, client):
        await client.pay_to(ALICE, len(validators))
        await client.register(BUILDER_REGISTRATIONS, [builder_registration(index) for index in validators])
        duties = [committee_subscription(index, FUTURE_SLOT + index % 32) for index in validators]
        await client.register(COMMITTEE_SUBSCRIPTIONS, duties)
        await client.register(
            SYNC_SUBSCRIPTIONS, [sync_subscription(index, FUTURE_SLOT) for index in range(512)]
        )
        returning = lab.nodes[0].id
        await until(lambda: counts(lab, returning) == expected)

        await lab.fault(returning, "refuse")
        await until_state(gateway, returning, "pending", "at its next good probe")
        await lab.heal(returning)
        (joining,) = await lab.start(1, "beacon")
        await gateway.api("POST", "/api/v1/nodes", {"id": joining.id, "url": joining.url, "kind": "beacon"})
        for node_id in (returning, joining.id):
            await until(
                lambda node_id=node_id: counts(lab, node_id) == expected, what=f"the replay to {node_id}"
            )
        for node in lab.nodes:
            await until_state(gateway, node.id, "current", "builder registrations")
        assert "current (fee recipients" in (await gateway.cli("nodes", "show", returning)).out

        await gateway.kill()
        for node in lab.nodes:
            beacon(lab, node.id).registrations = Registrations()
        builder, recipient = await client.propose()
        assert recipient == ALICE
        assert counts(lab, builder)[0] == 1, "only the proposer's is sent before a block request"


async def test_bad_registrations_get_an_error_and_change_no_other_registration() -> None:
    async with three_nodes() as (lab, gateway, client):
        await client.pay_to(ALICE)
        theft = [fee_recipient(index, BOB) for index in range(PROPOSERS)]
        status, message = await client.post(
            FEE_RECIPIENTS, json.dumps([*theft, fee_recipient(99, "0x1")]).encode()
        )
        assert status == 400
        assert "$[64].fee_recipient" in message
        too_many = [fee_recipient(index, BOB) for index in range(100_001)]
        status, message = await client.post(FEE_RECIPIENTS, json.dumps(too_many).encode())
        assert status == 413
        assert "100,000 fee recipients per pool" in message
        status, message = await client.post(
            FEE_RECIPIENTS, json.dumps(theft).encode(), {"Origin": "https://example.org"}
        )
        assert status == 403
        assert "restricted" in message
        unknown = [committee_subscription(10**9, FUTURE_SLOT)]
        rejection = await client.post(COMMITTEE_SUBSCRIPTIONS, json.dumps(unknown).encode())
        assert rejection == (400, "Unknown validator 1000000000")
        assert (await client.propose())[1] == ALICE
        for node in lab.nodes:
            assert set(beacon(lab, node.id).registrations.fee_recipients.values()) == {ALICE}

        # These nodes take only JSON.
        ssz = builder_ssz(builder_registration(1))
        assert await client.post(BUILDER_REGISTRATIONS, ssz, {"Content-Type": SSZ}) == (200, "")
        await until(lambda: all(counts(lab, node.id)[1] == 1 for node in lab.nodes))

        rejecting = lab.nodes[0].id
        await lab.fault(rejecting, "no-builder")
        body = json.dumps([builder_registration(2)]).encode()

        async def is_rejected_by_one() -> bool:
            status, message = await client.post(BUILDER_REGISTRATIONS, body)
            return status == 400 and message.startswith("1 of 3 nodes rejected the builder registrations")

        await until(is_rejected_by_one, what="the rejection arrives in time")
        await until_state(gateway, rejecting, "failed", "builder registrations: status 400")
        await lab.heal(rejecting)
        await until(lambda: all(counts(lab, node.id)[1] == 2 for node in lab.nodes))


async def test_a_provider_gets_no_registration_and_builds_no_block_until_the_operator_allows_it() -> None:
    async with three_nodes() as (lab, gateway, client):
        own = ids(lab.nodes)
        (provider,) = await lab.start(1, "beacon")
        record = {
            "id": provider.id,
            "url": provider.url,
            "kind": "beacon",
            "provider": {"requests_per_day": 10**6},
        }
        await gateway.api("POST", "/api/v1/nodes", record)
        await gateway.until_serving(provider.id)
        await client.pay_to(ALICE)
        await until_state(gateway, provider.id, "excluded")
        for node_id in own:
            await lab.fault(node_id, "refuse")
        for node_id in own:
            await gateway.until_node(node_id, lambda row: row["status"] == "down", "is down")
        assert (await client.propose())[0] == "503"
        assert (await client.post(FEE_RECIPIENTS, json.dumps([fee_recipient(1)]).encode()))[0] == 503
        assert counts(lab, provider.id) == [0, 0, 0, 0]

        await gateway.api("PATCH", f"/api/v1/nodes/{provider.id}", {"options": {"features": "validators"}})

        async def builds() -> bool:
            return await client.propose() == (provider.id, ALICE)

        await until(builds, what="the provider builds a block", every=0.2)


async def test_a_gateway_proposes_for_a_client_that_registered_through_another_one_that_has_died() -> None:
    consul_binary()
    async with AsyncExitStack() as stack:
        consul = stack.enter_context(ConsulAgent())
        session = await stack.enter_async_context(ClientSession())
        lab = await stack.enter_async_context(quick_lab())
        nodes = await lab.start(2, "beacon")
        service = f"gw{free_port()}"
        gateways = []
        for name in ("east", "west"):
            toml = f'[registry]\nurl = "{consul.url}"\n[cluster]\nname = "{name}"\nservice = "{service}"\n{QUICK}'
            policy = 'kind = "beacon"\nclient.local = ["127.0.0.1"]\n'
            gateways.append(await stack.enter_async_context(Gateway(nodes, toml=toml, policy=policy)))
            await gateways[-1].until_serving(*ids(nodes))
        east, west = (Client(session, gateway) for gateway in gateways)

        west_store = RegistrationStore(gateways[1].state)
        stack.push_async_callback(west_store.close)

        # A block would not prove this, because the other gateway sends the change to the nodes itself.
        async def has_west_stored_the_change() -> bool:
            stored = await west_store.read(Scope("main", FEE_RECIPIENTS, time.time(), head=None))
            return sum(BOB in each.item for each in stored) == PROPOSERS

        # A Consul registry adds forwarding headers, which must not make a client count as proxied.
        body = json.dumps([fee_recipient(index) for index in range(1000)]).encode()
        url = gateways[1].url + FEE_RECIPIENTS.path
        async with session.post(url, data=body, chunked=True) as response:
            assert response.status == 200
        # A short body, because the refusal closes the connection without waiting for it.
        async with session.post(url, json=[fee_recipient(0)], headers={"X-Real-IP": "192.0.2.1"}) as response:
            assert response.status == 403
        await until_state(gateways[0], nodes[0].id, "current", "fee recipients")
        await east.pay_to(BOB)
        await until(has_west_stored_the_change, what="the change is shared", every=0.2)
        await gateways[0].interrupt()
        for node in nodes:
            beacon(lab, node.id).registrations = Registrations()
        assert (await west.propose())[1] == BOB
