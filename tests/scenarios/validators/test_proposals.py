"""A validator client proposes in every slot while its beacon nodes and the gateway fail and return."""

from __future__ import annotations

import asyncio
import json
import random
import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

import pytest
from aiohttp import ClientError, ClientSession, TCPConnector

from nodegate.lab.beacon.node import EVENTS_PATH
from nodegate.lab.beacon.validators import PROPOSERS, SLOTS_PER_EPOCH
from nodegate.lab.lab import Lab
from nodegate.model.api_keys import KEY_PREFIX
from support import running, until
from support.clients.validator_client import ValidatorClient, fee_recipient
from support.gateway import POLL_INTERVAL, Gateway, ids, quick_lab
from support.manual import Page
from support.shell import Operator

pytestmark = pytest.mark.scenario

EPOCHS = 7
SLOTS_PER_DISRUPTION = 4
DISRUPTIONS = ("kill", "restart", "kill execution client", "drain", "recover", "recover")
BUSY_STREAMS = 24
POLLERS, POLLS_PER_SECOND = 8, 125
RATE_WINDOW = 10
"""Over 20 requests in flight, and over 1,000 in ten seconds, make a client busy."""


class Disruptor:
    """Breaks and repairs nodes without waiting for the gateway to notice. One healthy node always remains."""

    def __init__(self, lab: Lab, gateway: Gateway, seed: int) -> None:
        self._lab = lab
        self._gateway = gateway
        self._random = random.Random(seed)
        self._broken: dict[str, str] = {}  # the disruption, by node
        self._schedule = self._shuffled_disruptions()

    def _shuffled_disruptions(self) -> Iterator[str]:
        while True:
            yield from self._random.sample(DISRUPTIONS, len(DISRUPTIONS))

    async def step(self) -> str:
        """Apply the next disruption, and describe it."""
        disruption = next(self._schedule)
        if disruption == "recover":
            return f"recover {await self._recover()}"
        if len(self._broken) == len(self._lab.nodes) - 1:
            await self._recover()
        healthy = [node for node in ids(self._lab.nodes) if node not in self._broken]
        victim, survivor = self._random.sample(healthy, 2)
        await self._until_in_service(survivor)
        if disruption == "drain":
            await self._gateway.intend(victim, "drain")
        elif disruption == "kill execution client":
            await self._lab.fault(victim, "dead-execution")
        else:
            await self._lab.fault(victim, "refuse")
        if disruption == "restart":  # between two probes
            await self._lab.heal(victim)
        else:
            self._broken[victim] = disruption
        return f"{disruption} {victim}"

    async def _until_in_service(self, node: str) -> None:
        """Wait for a new probe: an older status may not show yet that the node's last disruption has taken it out."""
        start = datetime.now(UTC)

        async def is_in_all_its_lanes() -> bool:
            detail = await self._gateway.api("GET", f"/api/v1/nodes/{node}")
            if detail["observed"] is None or datetime.fromisoformat(detail["observed"]["at"]) < start:
                return False
            if detail["status"] != "up" or not detail["serving"]:
                return False
            return not any(server["marked_down"] for server in detail["servers"])

        await until(is_in_all_its_lanes, what=f"{node} is in service", every=POLL_INTERVAL)

    async def _recover(self) -> str | None:
        """Repair the node that has been broken for the longest time."""
        node = next(iter(self._broken), None)
        if node is None:
            return None
        if self._broken.pop(node) == "drain":
            await self._lab.fault(node, "refuse")  # it was drained for an upgrade
            await self._gateway.intend(node, "serve")
        await self._lab.heal(node)
        return node

    async def restart_everything(self) -> None:
        """Afterwards only the gateway's state directory has the registrations."""
        while self._broken:
            await self._recover()
        assert (await self._gateway.down()).code == 0
        await self._gateway.ended()
        for node in ids(self._lab.nodes):
            await self._lab.fault(node, "refuse")
            await self._lab.heal(node)
        await self._gateway.start()


async def hold_stream(session: ClientSession, url: str) -> None:
    while True:
        with suppress(ClientError):
            async with session.get(f"{url}{EVENTS_PATH}?topics=finalized_checkpoint") as response:
                await response.read()
        await asyncio.sleep(0.5)


async def poll(session: ClientSession, url: str, responders: set[str | None]) -> None:
    """Poll at full speed until the client is busy, and then only fast enough to keep it so."""
    now = asyncio.get_running_loop().time
    due = now() - RATE_WINDOW
    while True:
        try:
            async with session.get(f"{url}/eth/v1/node/peer_count") as response:
                await response.read()
                responders.add(response.headers.get("X-Nodegate-Node"))
        except ClientError:
            due = now() - RATE_WINDOW  # a new HAProxy counts from zero
        due += POLLERS / POLLS_PER_SECOND
        await asyncio.sleep(max(due - now(), 0.02))


def published(lab: Lab, path: str) -> list[Any]:
    """The messages that reached any node on this path."""
    messages = [message for node in lab.nodes for message in node.simulated.published]
    return [json.loads(message.body) for message in messages if message.path == path]


async def test_no_duty_is_missed_and_no_fee_is_lost_while_one_healthy_node_remains(seed: int) -> None:
    async with quick_lab(interval=1.0) as lab, ClientSession(connector=TCPConnector(limit=0)) as session:
        nodes = await lab.start(3, "beacon")
        first = nodes[0].simulated.height(lab.now()) // SLOTS_PER_EPOCH * SLOTS_PER_EPOCH
        slots = range(first, first + EPOCHS * SLOTS_PER_EPOCH)
        async with Gateway(nodes, policy='kind = "beacon"\nclient.local = ["127.0.0.0/8"]\n') as gateway:
            await gateway.until_serving(*ids(nodes))
            client = ValidatorClient(session, gateway.url)
            disruptor = Disruptor(lab, gateway, seed)
            responders: set[str | None] = set()
            streams = [hold_stream(session, gateway.url) for _ in range(BUSY_STREAMS)]
            polls = [poll(session, gateway.url, responders) for _ in range(POLLERS)]
            async with running(*streams, *polls):
                await until(lambda: responders >= set(ids(nodes)), what="the client is spread over all nodes")
                for number, slot in enumerate(slots):
                    if number == 3 * SLOTS_PER_EPOCH + 5:
                        await gateway.restart()
                    elif number == 5 * SLOTS_PER_EPOCH + 5:
                        await disruptor.restart_everything()
                    elif number % SLOTS_PER_DISRUPTION == 0:
                        print(f"slot {slot}: {await disruptor.step()}")
                    await client.run_slot(slot)

        blocks = [each["signed_block"]["message"] for each in published(lab, "/eth/v2/beacon/blocks")]
        votes = [each[0]["data"] for each in published(lab, "/eth/v2/beacon/pool/attestations")]
    wrong_recipients = {}
    for block in blocks:
        slot = int(block["slot"])
        recipient = block["body"]["execution_payload"]["fee_recipient"]
        if recipient != fee_recipient(int(block["proposer_index"]), slot // SLOTS_PER_EPOCH):
            wrong_recipients[slot] = recipient
    assert (wrong_recipients, client.failures) == ({}, {}), f"{wrong_recipients=}\n{client.failures=}"
    assert {int(block["slot"]) for block in blocks} == set(slots)
    assert {int(vote["slot"]) for vote in votes} == set(slots)


async def test_the_guide_for_stakers_works_as_written() -> None:
    async with quick_lab() as lab, ClientSession() as session:
        nodes = await lab.start(3, "beacon")
        urls = ("http://192.0.2.1:5052", "http://192.0.2.2:5051", "http://192.0.2.3:3500")
        addresses = {url: node.url for url, node in zip(urls, nodes, strict=True)}
        page = Page.read("guides/validators.md").replace(addresses | {"198.51.100.7": "127.0.0.1"})
        (config,) = page.blocks("toml")
        add_key, trust, show, drain, serve = page.commands()
        (expected,) = re.findall(r"current \(.*\)", page.text)
        async with Gateway(toml=f"[probe]\ninterval = 0.25\ntimeout = 5.0\n{config}") as gateway:
            operator = Operator(gateway)
            await gateway.until_serving("lighthouse", "teku", "prysm")
            refused = ValidatorClient(session, gateway.url)
            await refused.run_slot(0)
            assert refused.failures
            await operator.until_output("nodegate status", trust.removeprefix("nodegate "), may_fail=True)

            (key,) = set(re.findall(rf"{KEY_PREFIX}\w+", await operator.run(add_key)))
            keyed = ValidatorClient(session, f"{gateway.url}/{key}")
            await keyed.run_slot(0)
            assert keyed.failures == {}

            await operator.run(trust)
            client = ValidatorClient(session, gateway.url)
            await client.run_slot(0)
            assert client.failures == {}
            await gateway.until_status(lambda status: not status["faults"], "the refusal is forgotten")
            await operator.until_output(show, expected)

            await operator.run(drain)
            teku = nodes[1]
            await lab.fault(teku.id, "refuse")
            await gateway.until_out("teku")
            await lab.heal(teku.id)
            await operator.run(serve)
            await until(lambda: len(teku.simulated.registrations.fee_recipients) == PROPOSERS)
