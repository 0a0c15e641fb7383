"""The networks against which `test_rebased_node.py` runs: a real one, and for each release a simulated and a recorded one.

Each has the same four nodes and the same past. To record again, run that file's real network with `NODEGATE_TEST_RECORD=1`."""

from __future__ import annotations

import json
import os
import time
import urllib.error
import urllib.request
from bisect import bisect_left
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from nodegate.common.model import Instant, Seconds
from nodegate.tools.lab.faults import fault
from nodegate.tools.lab.http1 import Request
from nodegate.tools.lab.rebased.ledger import Ledger
from nodegate.tools.lab.rebased.node import RebasedNode
from nodegate.tools.lab.rebased.releases import DEFAULT_RELEASE, RELEASES
from support import until_sync
from support.nodes.iota_network import KEEP_ALL, PUBLISHED_PRUNING, IotaNetwork
from support.nodes.iota_wallet import IOTA, Wallet

_RECORDED = Path(__file__).parent / "recorded"
RECORDINGS = {release: _RECORDED / f"rebased-{release}.json" for release in RELEASES}
RECORDING = RECORDINGS[DEFAULT_RELEASE]

ARCHIVE, PRUNED, RESTORED, UNINDEXED = NODES = ("archive", "pruned", "restored", "unindexed")
"""The indexes of `RESTORED` begin after the old transactions."""

RECIPIENT = "0x" + "5e" * 32
JSON = "application/json"
CHANGES = {"showBalanceChanges": True, "showObjectChanges": True}

Post = Callable[[str, str, str], tuple[int, str]]
"""From a node's name, a content type and a body to the status and the body of its response."""


class NotRecorded(Exception):
    """The recording lacks a request. That of 1.21 lacks eight, which the tests mark by suppressing this."""


@dataclass
class Network:
    """`facts` name what has happened. The `old` transactions are pruned, and of the `middle` one only the inputs."""

    post: Post
    facts: dict[str, Any] = field(default_factory=dict)
    release: str = DEFAULT_RELEASE

    def send(self, node: str, body: object) -> Any:
        status, text = self.post(node, JSON, json.dumps(body))
        assert status == 200
        return json.loads(text)

    def call(self, node: str, method: str, *params: object) -> Any:
        return self.send(node, {"jsonrpc": "2.0", "id": 1, "method": method, "params": params})

    def result(self, node: str, method: str, *params: object) -> Any:
        response = self.call(node, method, *params)
        assert "result" in response, response
        return response["result"]

    def error(self, node: str, method: str, *params: object) -> tuple[int, str]:
        error = self.call(node, method, *params)["error"]
        return error["code"], error["message"]


class _Past:
    """Makes a network's transactions. `settle` returns once the condition holds, after as many checkpoints as that takes."""

    def __init__(
        self, network: Network, secret: bytes, settle: Callable[[Callable[[], object]], object]
    ) -> None:
        self._network = network
        self._wallet = Wallet(secret)
        self._settle = settle
        self._validator = network.result(ARCHIVE, "iotax_getLatestIotaSystemState")["activeValidators"][0]

    def pay(self) -> str:
        return self._run(self._wallet.pay(self._coin(), RECIPIENT, 5))

    def begin(self) -> None:
        coin = self._coin()
        self._network.facts |= {
            "sender": self._wallet.address,
            "old_version": [coin["coinObjectId"], int(coin["version"])],
            "spends_old_version": self._wallet.pay(coin, RECIPIENT, 6),
            "old_payment": self.pay(),
            "old_stake": self._run(self._wallet.stake(self._coin(), self._validator["iotaAddress"])),
        }

    def end(self, payments: list[str]) -> None:
        """The nodes prune no further."""
        network = self._network
        found = (network.call(PRUNED, "iota_getTransactionBlock", each, CHANGES) for each in payments)
        middle = next(each["result"]["digest"] for each in found if "errors" in each.get("result", {}))
        spent = self._coin()
        executed = self._wallet.pay(spent, RECIPIENT, 5)
        new_payment = self._run(executed)
        new_stake = self._run(self._wallet.stake(self._coin(), self._validator["iotaAddress"]))
        coin = self._coin()
        head = int(network.result(PRUNED, "iota_getLatestCheckpointSequenceNumber"))

        def has(number: int) -> bool:
            return "result" in network.call(PRUNED, "iota_getCheckpoint", str(number))

        def epoch(number: int) -> int:
            return int(network.result(ARCHIVE, "iota_getCheckpoint", str(number))["epoch"])

        network.facts |= {
            "middle_payment": middle,
            "new_payment": new_payment,
            "new_stake": new_stake,
            "executed": executed,
            "spends_again": self._wallet.pay(spent, RECIPIENT, 6),
            "spends_too_early": self._wallet.pay(coin | {"version": int(coin["version"]) + 99}, RECIPIENT, 6),
            "unsent": self._wallet.pay(coin, RECIPIENT, 7),
            "first_kept": bisect_left(range(head), True, lo=1, key=has),
            "first_of_epoch": bisect_left(range(head), epoch(head), key=epoch),
        }

    def _coin(self) -> Any:
        coins = self._network.result(ARCHIVE, "iotax_getCoins", self._wallet.address)["data"]
        return next(each for each in coins if int(each["balance"]) > 2 * IOTA)

    def _run(self, transaction: tuple[str, list[str]]) -> str:
        network = self._network
        digest = network.result(ARCHIVE, "iota_executeTransactionBlock", *transaction)["digest"]

        def is_everywhere() -> bool:
            responses = (network.call(node, "iota_getTransactionBlock", digest) for node in NODES)
            return all("checkpoint" in each.get("result", {}) for each in responses)

        self._settle(is_everywhere)
        return digest


def simulated(release: str = DEFAULT_RELEASE) -> Network:
    now = Instant(1_800_000_000.0)
    ledger = Ledger(seed="contract", now=now)
    nodes = {name: RebasedNode(ledger, name=name, delay=Seconds(0), release=release) for name in NODES}

    def post(name: str, content_type: str, body: str) -> tuple[int, str]:
        headers = {"content-type": content_type}
        request = Request(method="POST", target="/", headers=headers, body=body.encode(), keep_alive=True)
        _, reply = nodes[name].dispatch(request, now)
        return reply.status, nodes[name].encode(reply, Seconds(0)).decode()

    def settle(_: object = None, checkpoints: int = 10) -> None:
        nonlocal now
        for _ in range(checkpoints):
            now = Instant(now + 1)
            ledger.extend(now)

    network = Network(post, release=release)
    past = _Past(network, bytes(32), settle)
    past.begin()
    payments = [past.pay() for _ in range(12)]
    nodes[PRUNED].set_fault(fault("pruned", milestones=100), now)
    nodes[RESTORED].set_fault(fault("restored-bare", milestones=1), now)
    nodes[UNINDEXED].set_fault(fault("no-indexes"), now)
    past.end(payments[-7:])  # it goes on pruning meanwhile
    return network


def recorded(release: str = DEFAULT_RELEASE) -> Network:
    recording = json.loads(RECORDINGS[release].read_text())
    responses = {tuple(each["request"]): tuple(each["response"]) for each in recording["exchanges"]}

    def post(*request: str) -> Any:
        if request not in responses:
            raise NotRecorded(request)
        return responses[request]

    return Network(post, recording["facts"], release)


@contextmanager
def real(folder: Path) -> Iterator[Network]:
    """It takes about three minutes."""
    with IotaNetwork(folder) as programs:
        urls = {
            name: programs.add(
                name, PUBLISHED_PRUNING if name == PRUNED else KEEP_ALL, has_indexes=name != UNINDEXED
            )
            for name in NODES
        }
        network = Network(lambda name, content_type, body: _post(urls[name], content_type, body))

        def all_serve() -> bool:
            """A node that has just started responds with an error until it has a checkpoint."""
            with suppress(OSError):
                heads = (network.call(name, "iota_getLatestCheckpointSequenceNumber") for name in NODES)
                return all(int(head.get("result", 0)) > 5 for head in heads)
            return False

        until_sync(all_serve, within=120, every=1)
        past = _Past(
            network, programs.secrets[0], lambda condition: until_sync(condition, within=60, every=0.2)
        )
        past.begin()
        payments = []
        deadline = time.monotonic() + 400
        old_stake = (PRUNED, "iota_getTransactionBlock", network.facts["old_stake"])
        # Until it restarts, the node may return a pruned transaction from its cache, without the checkpoint.
        while "checkpoint" in network.call(*old_stake).get("result", {}):
            assert time.monotonic() < deadline, "the node has not pruned"
            payments.append(past.pay())
        programs.restart(PRUNED, KEEP_ALL)
        programs.restart(RESTORED, KEEP_ALL, keeps_indexes=False)
        until_sync(all_serve, within=120, every=1)
        past.end(payments)
        with _recording(network):
            yield network


@contextmanager
def _recording(network: Network) -> Iterator[None]:
    """A request keeps its first response, so that the recording gives the same ones."""
    exchanges: dict[tuple[str, str, str], tuple[int, str]] = {}
    post = network.post
    network.post = lambda *request: exchanges.get(request) or exchanges.setdefault(request, post(*request))
    version = json.loads(post(ARCHIVE, JSON, '{"jsonrpc":"2.0","id":1,"method":"rpc.discover"}')[1])[
        "result"
    ]["info"]
    network.release = ".".join(version["version"].split(".")[:2])
    yield
    if os.environ.get("NODEGATE_TEST_RECORD"):
        head = json.dumps({"source": f"iota-node {version['version']}", "facts": network.facts})
        lines = (json.dumps({"request": each, "response": exchanges[each]}) for each in sorted(exchanges))
        file = _RECORDED / f"rebased-{network.release}.json"
        file.write_text(head[:-1] + ', "exchanges": [\n' + ",\n".join(lines) + "\n]}\n")


def _post(url: str, content_type: str, body: str) -> tuple[int, str]:
    request = urllib.request.Request(url, body.encode(), {"Content-Type": content_type})
    try:
        with urllib.request.urlopen(request, timeout=60) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()
