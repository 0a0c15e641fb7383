"""A real archive node and a real pruned node of IOTA Rebased, with a wallet's history on them."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from support import until_sync
from support.nodes.iota_network import KEEP_ALL, PUBLISHED_PRUNING, SECRETS, Api, FullNode, IotaNetwork
from support.nodes.iota_wallet import IOTA, Wallet

RECIPIENT = "0x" + "5e" * 32
STEP_TIMEOUT = 180
"""Seconds for a step of the network, which is slow on a busy machine."""


def post(url: str, content_type: str, body: str, headers: dict[str, str] | None = None) -> tuple[int, str]:
    request = urllib.request.Request(url, body.encode(), {"Content-Type": content_type, **(headers or {})})
    try:
        with urllib.request.urlopen(request, timeout=STEP_TIMEOUT) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def call(url: str, method: str, *params: object) -> Any:
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
    return json.loads(post(url, "application/json", body)[1])


def result(url: str, method: str, *params: object) -> Any:
    response = call(url, method, *params)
    assert "result" in response, response
    return response["result"]


def head(node: FullNode) -> int:
    """The newest checkpoint; 0 while the node starts."""
    with suppress(OSError):
        return int(call(node.json_rpc.url, "iota_getLatestCheckpointSequenceNumber").get("result", 0))
    return 0


def until_level(*nodes: FullNode) -> None:
    """Wait until all nodes serve, and have reached the checkpoint at which the best one is now."""
    goal = max(5, *map(head, nodes))
    until_sync(
        lambda: min(map(head, nodes)) >= goal, within=2 * STEP_TIMEOUT, what="the nodes are level", every=1
    )


@dataclass
class Pool:
    """`transactions` are the wallet's payments and stakes, oldest first. The pruned node goes on pruning."""

    network: IotaNetwork
    archive: FullNode
    pruned: FullNode
    wallet: Wallet = field(default_factory=lambda: Wallet(SECRETS[0]))
    transactions: list[str] = field(default_factory=list)

    @property
    def json_rpc(self) -> list[Api]:
        return [self.archive.json_rpc, self.pruned.json_rpc]

    @property
    def grpc(self) -> list[Api]:
        return [self.archive.grpc, self.pruned.grpc]

    def coins(self, wallet: Wallet) -> list[Any]:
        coins = result(self.archive.json_rpc.url, "iotax_getCoins", wallet.address)["data"]
        return [each for each in coins if int(each["balance"]) > 2 * IOTA]

    def transact(self) -> None:
        """Add a transaction, and wait for its checkpoint. Every fourth is a stake, which has an event."""
        url = self.archive.json_rpc.url
        coin = self.coins(self.wallet)[0]
        signed = self.wallet.pay(coin, RECIPIENT, 5)
        if len(self.transactions) % 4 == 1:
            validator = result(url, "iotax_getLatestIotaSystemState")["activeValidators"][0]
            signed = self.wallet.stake(coin, validator["iotaAddress"])

        def send() -> Any:
            """Validators that are behind, or end an epoch, ask for a retry."""
            return call(url, "iota_executeTransactionBlock", *signed).get("result")

        digest = until_sync(send, within=STEP_TIMEOUT, every=1)["digest"]
        until_sync(
            lambda: result(url, "iota_isTransactionIndexedOnNode", digest), within=STEP_TIMEOUT, every=0.5
        )
        self.transactions.append(digest)

    def has_pruned(self) -> bool:
        """True once the pruned node lacks the checkpoint of the first stake."""
        if len(self.transactions) < 2:
            return False
        number = result(self.archive.json_rpc.url, "iota_getTransactionBlock", self.transactions[1])[
            "checkpoint"
        ]
        return head(self.pruned) > int(number) and "error" in call(
            self.pruned.json_rpc.url, "iota_getCheckpoint", number
        )


@contextmanager
def real_pool(folder: Path) -> Iterator[Pool]:
    """It takes four minutes or more. Then the pruned node lacks the first epoch, and the objects of the second."""
    with IotaNetwork(folder) as network:
        pool = Pool(network, network.add("archive", KEEP_ALL), network.add("pruned", PUBLISHED_PRUNING))
        until_level(pool.archive, pool.pruned)
        until_sync(
            lambda: pool.transact() or pool.has_pruned(), within=900, what="the node has pruned", every=3
        )
        yield pool
