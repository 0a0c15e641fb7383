"""IRI nodes that pass their probes, but are not synchronised enough for a command."""

from __future__ import annotations

import json
from typing import Any

import aiohttp
import pytest

from nodegate.lab.http1 import Request
from nodegate.lab.iri.node import error
from nodegate.model import Instant
from support.gateway import QUICK, Gateway, calm_lab, ids

pytestmark = pytest.mark.scenario

MESSAGES = (
    "This operation cannot be executed: The subtangle has not been updated yet.",  # 1.8.6
    "This operations cannot be executed: The subtangle has not been updated yet.",  # 1.4.1.6
    "The subtangle is not solid",  # 1.4.1.6
)
TIPS = {"command": "getTransactionsToApprove", "depth": 3}
POLICY = 'kind = "iri"\n[methods.getTransactionsToApprove]\nrate = "1000/10s"\ncost = 1\n'
IN_TURN = QUICK + 'balance = "roundrobin"\n'
"""The algorithm by which HAProxy's retries of a lone call reach every node. By least connections, they may not."""


def refuse(node: Any, messages: dict[str, str]) -> None:
    """While `messages` has the node's id, it returns that error for all commands but its probe's."""
    dispatch = node.simulated.dispatch

    def changed(request: Request, now: Instant) -> Any:
        command = json.loads(request.body)["command"]
        if command == "getNodeInfo" or node.id not in messages:
            return dispatch(request, now)
        return command, error(messages[node.id])

    node.simulated.dispatch = changed


@pytest.mark.parametrize("toml", [QUICK, IN_TURN], ids=["sticky", "round-robin"])
async def test_the_one_synchronised_node_serves_and_a_bad_request_is_sent_once(toml: str) -> None:
    async with calm_lab() as lab, aiohttp.ClientSession(headers={"X-IOTA-API-Version": "1"}) as session:
        nodes = await lab.start(3)
        messages: dict[str, str] = {}
        for node in nodes:
            refuse(node, messages)
        async with Gateway(nodes, toml=toml, policy=POLICY) as gateway:

            async def send(body: dict[str, Any]) -> tuple[int, str | None, int]:
                """The status, the error, and the number of nodes that have received the command."""
                before = sum(node.requests[body["command"]] for node in nodes)
                async with session.post(gateway.url, json=body) as response:
                    message = (await response.json()).get("error")
                return (
                    response.status,
                    message,
                    sum(node.requests[body["command"]] for node in nodes) - before,
                )

            await gateway.until_serving(*ids(nodes))
            async with session.post(gateway.url, json=TIPS) as response:
                tail = (await response.json())["trunkTransaction"]
            commands = (
                TIPS,
                {"command": "getInclusionStates", "transactions": [tail]},
                {"command": "getInclusionStates", "transactions": [tail] * 1000},  # through the relay
                {"command": "checkConsistency", "tails": [tail]},
            )
            for good, message in zip(nodes, MESSAGES, strict=True):
                messages.update(dict.fromkeys(ids(nodes), message))
                for body in commands:
                    assert await send(body) == (400, message, 3)
                del messages[good.id]
                for body in commands * 3:
                    assert (await send(body))[:2] == (200, None), body
            messages.update(dict.fromkeys(ids(nodes), "reference transaction is too old"))
            for body in commands:
                assert await send(body) == (400, "reference transaction is too old", 1)
            assert {row["status"] for row in (await gateway.nodes()).values()} == {"up"}
