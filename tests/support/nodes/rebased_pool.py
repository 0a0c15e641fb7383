"""Pools of unequal IOTA Rebased nodes in the lab, a wallet's history on them, and their clients."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

from nodegate.lab.http1 import Request
from nodegate.lab.lab import Lab
from nodegate.lab.outcomes import Reply
from nodegate.lab.rebased.checkpoints import VALIDATOR
from nodegate.lab.rebased.node import METHODS
from nodegate.lab.server import NodeServer
from nodegate.model import Instant, Seconds
from support.dataplane.rpc_nodes import rpc
from support.gateway import Gateway, ids, quick_lab
from support.nodes.iota_wallet import Wallet
from support.site import Client, Site

WALLET = Wallet(bytes(32))
RECIPIENT = "0x" + "5e" * 32
UNKNOWN = "1" * 32
CHANGES = {"showEffects": True, "showInput": True, "showBalanceChanges": True, "showObjectChanges": True}
EFFECTS = {"showEffects": True, "showInput": True}
KEPT = 200
UNCACHED = rpc("iota_getChainIdentifier")
"""A read that shows a client's sticky node."""
VOLUNTEER_ARCHIVE = (
    'labels = { volunteer = "anna", probation = "passed" }\noptions = { features = "history" }\n'
)
"""Lines for a node's table."""


def history(
    options: Any, cursor: str | None = None, *, newest_first: bool, limit: int = 50
) -> dict[str, Any]:
    query = {"filter": {"FromAddress": WALLET.address}, "options": options}
    return rpc("iotax_queryTransactionBlocks", query, cursor, limit, newest_first)


def by_name(call: dict[str, Any]) -> dict[str, Any]:
    return call | {"params": dict(zip(METHODS[call["method"]].names.split(), call["params"], strict=False))}


def directly(node: NodeServer, call: Any) -> Any:
    headers = {"content-type": "application/json"}
    request = Request(
        method="POST", target="/", headers=headers, body=json.dumps(call).encode(), keep_alive=True
    )
    return json.loads(json.dumps(node.simulated.dispatch(request, node.now())[1].document))


def coin_at(node: NodeServer) -> Any:
    return max(
        directly(node, rpc("iotax_getCoins", WALLET.address))["result"]["data"],
        key=lambda each: int(each["balance"]),
    )


def _execute(node: NodeServer, transaction: tuple[str, list[str]]) -> str:
    call = rpc("iota_executeTransactionBlock", *transaction, None, "WaitForLocalExecution")
    return directly(node, call)["result"]["digest"]


def pay(node: NodeServer) -> str:
    return _execute(node, WALLET.pay(coin_at(node), RECIPIENT, 5))


def stake(node: NodeServer) -> str:
    return _execute(node, WALLET.stake(coin_at(node), VALIDATOR, 5))


def extend(node: NodeServer, checkpoints: int = 1) -> None:
    for _ in range(checkpoints):
        node.simulated.chain.extend(node.now())


def intercept(node: NodeServer, reply: Callable[[Any], Any]) -> None:
    """`reply` gets each call, and may return the response."""
    dispatch = node.simulated.dispatch

    def changed(request: Request, now: Instant) -> Any:
        if not request.body:  # such as a WebSocket's handshake
            return dispatch(request, now)
        call = json.loads(request.body)
        document = reply(call)
        return dispatch(request, now) if document is None else (call["method"], Reply(document=document))

    node.simulated.dispatch = changed


@asynccontextmanager
async def clients_of(gateway: Gateway, nodes: Sequence[NodeServer]) -> AsyncIterator[list[Client]]:
    """`Site.clients_of` for a test that has started its own gateway."""
    async with AsyncExitStack() as stack:
        yield await Site(Lab(), gateway, stack).clients_of(nodes, UNCACHED)


def still_lab() -> Lab:
    """Its tests make the checkpoints, and all nodes get them at once."""
    return quick_lab(interval=Seconds(3600), spread=Seconds(0))


async def unequal_pool(lab: Lab) -> tuple[Sequence[NodeServer], list[dict[str, Any]]]:
    """An archive node, a pruned one, a restored one and one without indexes; and calls for old and new data."""
    nodes = await lab.start(4, "rebased")
    archive = nodes[0]
    coin = coin_at(archive)
    old, old_stake = pay(archive), stake(archive)
    extend(archive, KEPT // 2)
    middle = pay(archive)
    extend(archive, KEPT * 3 // 4)
    new = [pay(archive) for _ in range(12)]  # they fill HAProxy's buffer, so that it sees no gap behind them
    stake(archive)
    extend(archive)
    await lab.fault(nodes[1].id, "pruned", milestones=KEPT)
    await lab.fault(nodes[2].id, "restored-bare", milestones=30)
    await lab.fault(nodes[3].id, "no-indexes")
    head = archive.simulated.height(lab.now())
    events = ("iotax_queryEvents", {"Sender": WALLET.address})
    return nodes, [
        *(rpc("iota_getCheckpoint", str(number)) for number in (1, head - 100, head)),
        *(
            rpc("iota_getCheckpoints", cursor, 10, False)
            for cursor in (None, "7", str(head - KEPT - 1), str(head - 5))
        ),
        *(rpc("iota_getCheckpoints", str(head - back), 100, True) for back in (0, KEPT - 5)),
        *(
            rpc("iota_getTransactionBlock", each, options)
            for each in (old, middle, new[0])
            for options in (None, CHANGES)
        ),
        *(rpc("iota_multiGetTransactionBlocks", [*new, each], CHANGES) for each in (old, middle)),
        rpc("iota_multiGetTransactionBlocks", [*new, old, UNKNOWN], EFFECTS),
        rpc("iota_multiGetTransactionBlocks", [old], {"showEvents": True}),
        rpc("iota_getEvents", old_stake),
        rpc("iota_isTransactionIndexedOnNode", old),
        rpc("iota_getTotalTransactionBlocks"),
        rpc("iota_tryGetPastObject", coin["coinObjectId"], 1),
        rpc("iota_dryRunTransactionBlock", WALLET.pay(coin, RECIPIENT, 1)[0]),
        *(
            history(options, newest_first=order)
            for options in (None, EFFECTS, CHANGES)
            for order in (False, True)
        ),
        history(EFFECTS, old, newest_first=False),
        history(EFFECTS, new[1], newest_first=True),
        *(rpc(*events, None, 50, order) for order in (False, True)),
        rpc(*events, {"txDigest": old_stake, "eventSeq": "0"}),
        rpc("iotax_getBalance", WALLET.address),
        rpc("iotax_getStakes", WALLET.address),
        rpc("iota_getTransactionBlock", UNKNOWN, CHANGES),
    ]


async def until_known(gateway: Gateway, nodes: Sequence[NodeServer]) -> None:
    """Until the gateway knows exactly what each node has."""
    await gateway.until_serving(*ids(nodes))
    for node in nodes:
        state = node.simulated.state(node.now())
        starts = (state.lowest, state.first_object)
        await gateway.until_node(
            node.id,
            lambda row, starts=starts: (row["first_block"], row["first_object"]) == starts,
            "knows its history",
        )
    archives = [node.id for node in nodes if not node.simulated.lowest(node.now())]
    if len(archives) < len(nodes):
        await gateway.until_history(*archives)
