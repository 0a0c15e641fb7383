"""Simulated IOTA Rebased nodes whose state is wrong at the right height."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Any

from nodegate.lab.http1 import Request
from nodegate.lab.outcomes import Reply, rpc_response
from nodegate.lab.rebased.calls import State
from nodegate.lab.rebased.node import METHODS, RebasedNode
from nodegate.model import Instant
from support.nodes.iota_wallet import Wallet

OBJECTS = ("iota_getObject", "iota_multiGetObjects")
INDEXES = ("iotax_getCoins", "iotax_getBalance", "iotax_getOwnedObjects")
RECIPIENT = "0x" + "5e" * 32


def distort(
    node: RebasedNode,
    methods: Collection[str],
    *,
    state: Callable[[State], State] = lambda state: state,
    result: Callable[[Any], Any] = lambda result: result,
) -> None:
    """Serve these methods from another `state`, or change their `result`."""
    dispatch = node.dispatch

    def changed(request: Request, now: Instant) -> tuple[str, Reply]:
        call = json.loads(request.body)
        if (name := call["method"]) not in methods:
            return dispatch(request, now)
        found = METHODS[name].run(state(node.state(now)), call["params"])
        return name, Reply(document=rpc_response(call["id"], result=result(found)))

    vars(node)["dispatch"] = changed


def freeze(node: RebasedNode, now: Instant, methods: Collection[str] = OBJECTS + INDEXES) -> None:
    height = node.height(now)
    distort(node, methods, state=lambda state: replace(state, height=height))


def repair(node: RebasedNode) -> None:
    del vars(node)["dispatch"]


def pay(node: RebasedNode, now: Instant, wallet: Wallet, recipient: str = RECIPIENT) -> None:
    state = node.state(now)
    coins = METHODS["iotax_getCoins"].run(state, [wallet.address])["data"]
    coin = max(coins, key=lambda each: int(each["balance"]))
    METHODS["iota_executeTransactionBlock"].run(
        state, [*wallet.pay(coin, recipient, 5), None, "WaitForLocalExecution"]
    )
