"""A client gets its own new payment, and every field that it has requested, although its IOTA node lacks them."""

from __future__ import annotations

import time
from collections import Counter
from typing import Any

import pytest

from nodegate.lab.outcomes import rpc_error_response, rpc_response
from nodegate.lab.rebased.checkpoints import VALIDATOR
from nodegate.lab.server import NodeServer
from support.gateway import Gateway
from support.nodes.rebased_pool import (
    EFFECTS,
    KEPT,
    UNKNOWN,
    WALLET,
    by_name,
    clients_of,
    coin_at,
    directly,
    extend,
    intercept,
    pay,
    rpc,
    stake,
    still_lab,
    until_known,
)

pytestmark = pytest.mark.scenario

LOOKUP, LIST = "iota_getTransactionBlock", "iota_multiGetTransactionBlocks"


class LateExecution:
    """Makes nodes deny a transaction for a while, with the responses of iota-node 1.38.2."""

    def __init__(self, nodes: list[NodeServer]) -> None:
        self.digest = "none"
        self.until = 0.0
        self.calls = Counter[str]()
        for node in nodes:
            intercept(node, lambda call, node=node: self._reply(node, call))

    def hide(self, digest: str) -> None:
        self.digest, self.until = digest, time.monotonic() + 0.7

    def _reply(self, node: NodeServer, call: Any) -> Any:
        self.calls[call["method"]] += 1
        if self.digest not in str(call.get("params")) or time.monotonic() > self.until:
            return None
        text = f"Could not find the referenced transaction [{self.digest}]"
        if call["method"] == LIST:
            digests, options = call["params"]
            others = directly(node, rpc(LIST, digests[:-1], options))["result"]
            return rpc_response(call["id"], result=[*others, {"digest": self.digest, "errors": [text]}])
        results = {"iota_getEvents": [], "iota_isTransactionIndexedOnNode": False}
        if call["method"] in results:
            return rpc_response(call["id"], result=results[call["method"]])
        return rpc_error_response(call["id"], -32003 if call["method"] == LOOKUP else -32602, text)


@pytest.mark.parametrize("pool", ["single", "equal", "archive down"])
async def test_a_lookup_waits_for_a_payment_only_if_it_was_just_sent(pool: str) -> None:
    async with still_lab() as lab:
        nodes = list(await lab.start(1 if pool == "single" else 2, "rebased"))
        own = nodes[-1]
        extend(own, 2 * KEPT)
        earlier = [pay(own) for _ in range(20)]  # they fill HAProxy's buffer
        extend(own)
        if pool == "archive down":
            await lab.fault(own.id, "pruned", milestones=KEPT)
        late = LateExecution(nodes)
        forms = (
            lambda digest: rpc(LOOKUP, digest, EFFECTS),
            lambda digest: by_name(rpc(LOOKUP, digest, {"showBalanceChanges": True})),
            lambda digest: [rpc(LOOKUP, digest)],
            lambda digest: rpc(LIST, [earlier[0], digest], EFFECTS),
            lambda digest: rpc(LIST, [*earlier, digest], EFFECTS),
            lambda digest: rpc("iota_getEvents", digest),
            lambda digest: rpc("iotax_queryEvents", {"Transaction": digest}),
            lambda digest: rpc("iota_isTransactionIndexedOnNode", digest),
        )
        async with Gateway(nodes, trusted=True) as gateway:
            await until_known(gateway, nodes)
            async with clients_of(gateway, [own]) as (client,):
                if pool == "archive down":
                    await lab.fault(nodes[0].id, "refuse")
                for form in forms:
                    staking = WALLET.stake(coin_at(own), VALIDATOR, 5)
                    sent = await client.send(rpc("iota_executeTransactionBlock", *staking))
                    extend(own)
                    call = form(digest := sent["result"]["digest"])
                    expected = [directly(own, call[0])] if isinstance(call, list) else directly(own, call)
                    late.hide(digest)
                    assert await client.send(call) == expected, call

                # Waiting would take about ten polls of each node.
                for call in (rpc(LOOKUP, UNKNOWN), rpc(LIST, [digest, UNKNOWN], EFFECTS)):
                    late.calls.clear()
                    await client.send(call)
                    assert late.calls[call["method"]] <= 6, call


async def test_a_field_that_a_pruned_node_omits_without_a_word_comes_from_the_archive() -> None:
    async with still_lab() as lab:
        archive, pruned = nodes = await lab.start(2, "rebased")
        extend(archive, 2 * KEPT)
        digest = stake(archive)
        extend(archive)
        await lab.fault(pruned.id, "pruned", milestones=KEPT)

        def without_events(call: Any) -> Any:
            if call["method"] != LOOKUP or "showEvents" not in str(call["params"]):
                return None
            return directly(archive, rpc(LOOKUP, digest, EFFECTS))

        intercept(pruned, without_events)
        async with Gateway(nodes, trusted=True) as gateway:
            await until_known(gateway, nodes)
            async with clients_of(gateway, [pruned]) as (client,):
                for is_requested, node in ((True, archive), (False, pruned)):
                    call = rpc(LOOKUP, digest, EFFECTS | {"showEvents": is_requested})
                    assert await client.send(call) == directly(archive, call)
                    assert client.node == node.id
