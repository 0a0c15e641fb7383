"""The networks against which `test_rebased_node.py` runs: a real one, its recording, and a simulated one.

Each has the same four nodes and the same past. To record again, run that file's real network with `NODEGATE_TEST_RECORD=1`."""

from __future__ import annotations

import json
import os
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from nodegate.lab.faults import Fault, fault
from nodegate.lab.http1 import Request
from nodegate.lab.rebased.grpc import RebasedGrpcNode
from nodegate.lab.rebased.ledger import Ledger
from nodegate.lab.rebased.node import VERSION
from nodegate.model import Instant, Seconds
from support import until_sync
from support.nodes import iota_grpc, iota_pool
from support.nodes.iota_network import KEEP_ALL, PUBLISHED_PRUNING, SECRETS, IotaNetwork
from support.nodes.iota_pool import RECIPIENT, STEP_TIMEOUT
from support.nodes.iota_wallet import IOTA, Wallet


def _recording_of(version: str) -> Path:
    return Path(__file__).parent / "recorded" / f"rebased-{'.'.join(version.split('.')[:2])}.json"


RECORDING = _recording_of(VERSION)

ARCHIVE, CACHED, PRUNED, REBUILT = NODES = ("archive", "cached", "pruned", "rebuilt")
"""All but the first are pruned. `CACHED` has not restarted since, and `REBUILT` has restarted without its indexes."""

JSON = "application/json"
CHANGES = {"showBalanceChanges": True, "showObjectChanges": True}

Post = Callable[[str, str, str], tuple[int, str]]
"""From a node's name, a content type and a body to the status and the body of its response."""

Grpc = Callable[[str, iota_grpc.Request], iota_grpc.Response]


@dataclass
class Network:
    """`facts` name what has happened. The `old` transactions are pruned, and of the `middle` one only the inputs."""

    post: Post
    grpc: Grpc
    facts: dict[str, Any] = field(default_factory=dict)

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

    def __init__(self, network: Network, settle: Callable[[Callable[[], object]], object]) -> None:
        self._network = network
        self._wallet = Wallet(SECRETS[0])
        self._settle = settle
        self._validator = network.result(ARCHIVE, "iotax_getLatestIotaSystemState")["activeValidators"][0]

    def pay(self) -> str:
        return self._run(self._wallet.pay(self._coin(), RECIPIENT, 5))

    def begin(self) -> None:
        coin = self._coin()
        specification = self._network.result(ARCHIVE, "rpc.discover")
        self._network.facts |= {
            "version": specification["info"]["version"],
            "parameters": {
                method["name"]: [each["name"] for each in method["params"]]
                for method in specification["methods"]
            },
            "sender": self._wallet.address,
            "old_version": [coin["coinObjectId"], int(coin["version"])],
            "spends_old_version": self._wallet.pay(coin, RECIPIENT, 6),
            "old_payment": self.pay(),
            "old_stake": self._run(self._wallet.stake(self._coin(), self._validator["iotaAddress"])),
        }

    def end(self, payments: list[str]) -> None:
        """Of all nodes, only `CACHED` prunes further."""
        network = self._network
        found = (network.call(PRUNED, "iota_getTransactionBlock", each, CHANGES) for each in payments)
        middle = next(each["result"]["digest"] for each in found if "errors" in each.get("result", {}))
        spent = self._coin()
        executed = self._wallet.pay(spent, RECIPIENT, 5)
        new_payment = self._run(executed)
        new_stake = self._run(self._wallet.stake(self._coin(), self._validator["iotaAddress"]))
        self._settle(lambda: all(self._has(node, new_stake) for node in NODES))
        coin = self._coin()
        payer = Wallet(SECRETS[1])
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
            "payments": [
                payer.pay(each, "0x5f", 5)
                for each in network.result(ARCHIVE, "iotax_getCoins", payer.address)["data"]
            ],
            "first_kept": bisect_left(range(head), True, lo=1, key=has),
            "first_of_epoch": bisect_left(range(head), epoch(head), key=epoch),
        }

    def _coin(self) -> Any:
        coins = self._network.result(ARCHIVE, "iotax_getCoins", self._wallet.address)["data"]
        return next(each for each in coins if int(each["balance"]) > 2 * IOTA)

    def _has(self, node: str, digest: str) -> bool:
        return "checkpoint" in self._network.call(node, "iota_getTransactionBlock", digest).get("result", {})

    def _run(self, transaction: tuple[str, list[str]]) -> str:
        call = (ARCHIVE, "iota_executeTransactionBlock", *transaction)
        # Validators that are behind, or end an epoch, ask for a retry.
        digest = until_sync(lambda: self._network.call(*call).get("result"), within=STEP_TIMEOUT, every=1)[
            "digest"
        ]
        self._settle(lambda: self._has(ARCHIVE, digest) and self._has(CACHED, digest))
        return digest


def simulated(others: Mapping[str, Fault] = {}) -> Network:
    """`others` are further nodes, each with its fault."""
    now = Instant(1_800_000_000.0)
    ledger = Ledger(seed="contract", now=now)
    nodes = {name: RebasedGrpcNode(ledger, name=name, delay=Seconds(0)) for name in (*NODES, *others)}

    def post(name: str, content_type: str, body: str) -> tuple[int, str]:
        headers = {"content-type": content_type}
        request = Request(method="POST", target="/", headers=headers, body=body.encode(), keep_alive=True)
        _, reply = nodes[name].dispatch(request, now)
        return reply.status, nodes[name].encode(reply, Seconds(0)).decode()

    def grpc(name: str, request: iota_grpc.Request) -> iota_grpc.Response:
        _, call = nodes[name].begin(*request, now)
        messages = []
        try:
            messages += next(call)
            for waited in range(60):
                messages += call.send(Instant(now + waited))
        except StopIteration as end:
            metadata = {} if end.value.is_bare else dict(nodes[name].metadata(now))
            return iota_grpc.Response(end.value.code, end.value.message, metadata, messages)
        raise AssertionError("the call does not end")

    def settle(_: object = None, checkpoints: int = 10) -> None:
        nonlocal now
        for _ in range(checkpoints):
            now = Instant(now + 1)
            ledger.extend(now)

    network = Network(post, grpc)
    past = _Past(network, settle)
    past.begin()
    payments = [past.pay() for _ in range(12)]
    for name, keeps in ((CACHED, "pruned-cached"), (PRUNED, "pruned"), (REBUILT, "restored")):
        nodes[name].set_fault(fault(keeps, milestones=120), now)
    for name, each in others.items():
        nodes[name].set_fault(each, now)
    past.end(payments[-7:])  # it goes on pruning meanwhile
    return network


def recorded() -> Network:
    """A request that the recording lacks raises KeyError."""
    recording = json.loads(RECORDING.read_text())
    responses = {
        tuple(each["request"]): each["response"] for each in recording["exchanges"] + recording["grpc"]
    }

    def grpc(node: str, request: iota_grpc.Request) -> iota_grpc.Response:
        *status, messages = responses[node, request[0], request[1].hex()]
        return iota_grpc.Response(*status, list(map(bytes.fromhex, messages)))

    return Network(lambda *request: tuple(responses[request]), grpc, recording["facts"])


@contextmanager
def real(folder: Path) -> Iterator[Network]:
    """It takes five minutes or more."""
    with IotaNetwork(folder) as programs:
        nodes = {ARCHIVE: programs.add(ARCHIVE, KEEP_ALL), CACHED: programs.add(CACHED, PUBLISHED_PRUNING)}
        network = Network(
            lambda name, *request: iota_pool.post(nodes[name].json_rpc.url, *request),
            lambda name, request: iota_grpc.call(nodes[name].grpc.url, request),
        )
        iota_pool.until_level(*nodes.values())
        past = _Past(network, lambda condition: until_sync(condition, within=STEP_TIMEOUT, every=0.5))
        past.begin()
        payments = []

        def pay_until_pruned() -> bool:
            payments.append(past.pay())
            found = network.call(CACHED, "iota_getTransactionBlock", network.facts["old_stake"])
            return "checkpoint" not in found.get("result", {})

        until_sync(pay_until_pruned, within=900, what="the node has pruned", every=3)
        past.pay()  # meanwhile the node finishes pruning
        nodes[PRUNED] = programs.add_copy(PRUNED, CACHED)
        nodes[REBUILT] = programs.add_copy(REBUILT, CACHED, keeps_indexes=False)
        iota_pool.until_level(*nodes.values())
        past.end(payments)
        with recording(network):
            yield network


@contextmanager
def recording(network: Network) -> Iterator[None]:
    """A request keeps its first response, so that the recording gives the same ones."""
    version = network.facts["version"]
    exchanges: dict[tuple[str, ...], tuple[int, str]] = {}
    calls: dict[tuple[str, ...], iota_grpc.Response] = {}
    post, grpc = network.post, network.grpc

    def call_once(node: str, request: iota_grpc.Request) -> iota_grpc.Response:
        key = (node, request[0], request[1].hex())
        return calls.get(key) or calls.setdefault(key, grpc(node, request))

    def lines(responses: dict[tuple[str, ...], Any]) -> str:
        entries = ({"request": each, "response": responses[each]} for each in sorted(responses))
        return "[\n" + ",\n".join(json.dumps(each, default=bytes.hex) for each in entries) + "\n]"

    network.post = lambda *request: exchanges.get(request) or exchanges.setdefault(request, post(*request))
    network.grpc = call_once
    yield
    if os.environ.get("NODEGATE_TEST_RECORD"):
        head = json.dumps({"source": f"iota-node {version}", "facts": network.facts})
        text = f'{head[:-1]}, "exchanges": {lines(exchanges)}, "grpc": {lines(calls)}}}\n'
        _recording_of(version).write_text(text)
