"""One node of three fails a request, in every combination of sizes, transport, call and stage of the failure."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import product
from typing import Any

import aiohttp
import pytest
from eth_utils import keccak

from nodegate.keys.guard_files import KeyFiles
from nodegate.policy.values import key_hash
from nodegate.relay.requests.messages.bodies import MAX_HELD_BYTES
from support import until
from support.dataplane.dataplane_support import CutOff, Request, http
from support.dataplane.policy_rig import BEHIND, PolicyRig
from support.dataplane.rpc_nodes import ADDRESS, encoded, gzipped, rpc

pytestmark = pytest.mark.scenario

SMALL, LARGE = 1000, 200_000
REQUEST_PADDING = (0, 10_000, 40_000)
"""Within HAProxy's buffer, near its end, and beyond it."""

FAILURES = (("closed", "502", "503"), ("broken", "broken chunks"), ("internal", "unsupported", "compressed"))
"""By stage: instead of a response, within its body, and as its JSON-RPC error."""

ERRORS = {
    "internal": {"code": -32603, "message": "Internal error"},
    "unsupported": {"code": -32601, "message": "Method not found"},
    "compressed": {"code": -32601, "message": "Method not found"},
}
OWN_FAULTS = {
    "transaction": {"code": -28, "message": "Loading block index..."},
    "query": {"code": -32603, "message": "Internal error", "data": "could not find results for height #5"},
}
"""By read, in place of `internal`: Bitcoin and CometBFT nodes also return its code for a client's mistake."""

READS = {
    "nonce": rpc("eth_getTransactionCount", ADDRESS, "latest"),
    "proof": rpc("eth_getProof", ADDRESS, [], "latest"),
    "logs": rpc("eth_getLogs", {"fromBlock": "0x1", "toBlock": "0x2"}),
    "balance": rpc("iotax_getBalance", "0x" + "11" * 32),
    "transaction": rpc("getrawtransaction", "11" * 32),
    "query": rpc("abci_query", "/store", "ab"),
}
RAW = bytes.fromhex("02" + "ab" * 60)
TRANSACTION = rpc("eth_sendRawTransaction", "0x" + RAW.hex())
SECRET = "k" * 40
POLICY = f"""{BEHIND}
[keys.acme]
hash = "{key_hash(SECRET.encode())}"
[budget]
per_10s = 10000000
per_1m = 10000000
"""


@dataclass
class Cell:
    """The first node that gets the call with the id `last` fails it every time. A batch has a read before that call."""

    read: str
    padding: int
    response_bytes: int
    is_batch: bool
    over_websocket: bool
    is_transaction: bool
    failure: str
    reached: list[str] = field(default_factory=list)

    @property
    def is_streamed_by_haproxy(self) -> bool:
        """The node fails after HAProxy has begun to forward its response, and the relay does not have the request."""
        fails_late = self.failure.startswith("broken") or (self.is_batch and self.failure in ERRORS)
        is_held = self.read == "logs" or (self.read in {"proof", "transaction", "query"} and self.is_batch)
        in_haproxy = not self.over_websocket and self.padding < REQUEST_PADDING[-1] and not is_held
        return fails_late and in_haproxy and self.response_bytes == LARGE

    @property
    def calls(self) -> list[dict[str, Any]]:
        last = TRANSACTION if self.is_transaction else READS[self.read]
        return [READS[self.read]] * self.is_batch + [last | {"id": "last"}]

    @property
    def body(self) -> str:
        """The padding is within the last call, so that it survives the splitting of a batch."""
        text = json.dumps(self.calls if self.is_batch else self.calls[0])
        return text.replace('"last",', '"last",' + " " * self.padding)

    def success(self, call: dict[str, Any]) -> dict[str, Any]:
        result = keccak(RAW).hex() if call["method"] == TRANSACTION["method"] else "1" * self.response_bytes
        return {"jsonrpc": "2.0", "id": call["id"], "result": "0x" + result}

    def respond(self, node: str, request: Request) -> bytes | None:
        document = json.loads(request.body)
        calls = document if isinstance(document, list) else [document]
        responses = [self.success(call) for call in calls]
        fails = False
        if calls[-1]["id"] == "last":
            self.reached.append(node)
            fails = node == self.reached[0]
            if error := self._error(fails=fails):
                responses[-1] = {"jsonrpc": "2.0", "id": "last", "error": error}
        body = encoded(responses if isinstance(document, list) else responses[0])
        return self._failed(body, request) if fails else http(body)

    def _error(self, *, fails: bool) -> dict[str, Any] | None:
        if fails and self.failure == "internal" and self.read in OWN_FAULTS:
            return OWN_FAULTS[self.read]
        if fails:
            return ERRORS.get(self.failure)
        was_passed_on = self.is_transaction and self.failure not in {"unsupported", "compressed"}
        return {"code": -32000, "message": "already known"} if was_passed_on else None

    def _failed(self, body: bytes, request: Request) -> bytes | None:
        half = len(body) // 2
        match self.failure:
            case "closed":
                return None
            case "502" | "503":
                return http(b"unavailable", int(self.failure))
            case "broken":
                return CutOff(http(body)[:-half])
            case "broken chunks":
                return CutOff(
                    b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n" % (half, body[:half])
                )
            case "compressed" if "gzip" in request.headers.get("accept-encoding", ""):
                return gzipped(body)
        return http(body)


def shapes() -> Iterator[tuple[Any, ...]]:
    """Each request gets one failure of each stage. They take turns, so that each meets every size and transport."""
    both = (False, True)
    for numbered in product(*map(enumerate, (REQUEST_PADDING, (SMALL, LARGE), both, both, both))):
        places, values = zip(*numbered, strict=True)
        for stage in FAILURES:
            yield *values, stage[sum(places) % len(stage)]


def cells(kind: str, read: str) -> Iterator[Cell]:
    for values in shapes():
        cell = Cell(read, *values)
        if kind != "evm" and (cell.is_transaction or cell.over_websocket):  # its policy has neither
            continue
        if cell.is_transaction and (cell.response_bytes == LARGE or read != "nonce"):
            continue
        if not cell.is_streamed_by_haproxy:  # see "Sizes" in docs/concepts/failover.md
            yield cell


async def send(session: aiohttp.ClientSession, cell: Cell) -> Any:
    try:
        if cell.over_websocket:
            async with session.ws_connect("/", max_msg_size=0) as socket:
                await socket.send_str(cell.body)
                return await socket.receive_json()
        async with session.post("/", data=cell.body) as response:
            assert not {"x-nodegate-tried", "x-nodegate-answered"} & set(map(str.lower, response.headers))
            return await response.json(content_type=None)
    except (aiohttp.ClientError, ValueError) as error:
        return error


def billed_calls(rig: PolicyRig) -> int:
    files = KeyFiles(rig.driver.paths)
    parts = [part for each in files.counter_files().items() for part in files.read_counters(*each)[1]]
    methods = {call["method"] for call in (*READS.values(), TRANSACTION)}
    return sum(count.calls for part in parts for count in part.counts if count.method in methods)


@pytest.mark.parametrize(
    ("kind", "read"),
    [
        ("evm", "nonce"),
        ("evm", "logs"),
        ("evm", "proof"),
        ("rebased", "balance"),
        ("bitcoin", "transaction"),
        ("cometbft", "query"),
    ],
)
async def test_a_second_node_serves_the_call_and_it_is_billed_once(kind: str, read: str) -> None:
    await check_all_cells(kind, read)


@pytest.mark.parametrize(
    ("kind", "read"),
    [
        ("evm", "nonce"),
        ("evm", "logs"),
        ("rebased", "balance"),
        ("bitcoin", "transaction"),
        ("cometbft", "query"),
    ],
)
async def test_a_second_third_party_serves_the_call_in_a_pool_without_a_trusted_node(
    kind: str, read: str
) -> None:
    await check_all_cells(kind, read, owners={"one": "alice", "two": "bob", "three": "carol"})


async def check_all_cells(kind: str, read: str, owners: dict[str, str] | None = None) -> None:
    headers = {"X-Forwarded-For": "192.0.2.1", "X-Api-Key": SECRET, "Content-Type": "application/json"}
    async with (
        PolicyRig(POLICY, kind=kind) as rig,
        aiohttp.ClientSession(f"http://127.0.0.1:{rig.port}", headers=headers) as session,
    ):
        nodes = await rig.serve_all(dict.fromkeys(("one", "two", "three")))
        if owners:
            await rig.set_owners(**owners)
        failed = []
        for cell in cells(kind, read):
            for node in nodes:
                node.answer = partial(cell.respond, node.name)
            response = await send(session, cell)
            is_served = (response if cell.is_batch else [response]) == [
                cell.success(call) for call in cell.calls
            ]
            if not is_served or len(cell.reached) != 2:
                failed.append(f"{cell}: {str(response)[-150:]}")
        assert not failed, "\n".join(failed)
        expected = sum(len(cell.calls) for cell in cells(kind, read))
        await until(lambda: billed_calls(rig) >= expected, what="all calls are billed")
        assert billed_calls(rig) == expected


async def test_a_response_that_is_too_large_to_hold_back_is_billed_only_if_it_is_complete() -> None:
    headers = {"X-Forwarded-For": "192.0.2.1", "X-Api-Key": SECRET, "Content-Type": "application/json"}
    async with (
        PolicyRig(POLICY, kind="evm") as rig,
        aiohttp.ClientSession(f"http://127.0.0.1:{rig.port}", headers=headers) as session,
    ):
        node = await rig.serve()
        cells = [
            Cell("nonce", 0, LARGE, False, False, False, "broken"),
            Cell("nonce", 0, LARGE, False, False, False, "broken chunks"),
            *(
                Cell(read, padding, 3 * MAX_HELD_BYTES, False, over_websocket, False, "broken")
                for read, padding, over_websocket in (
                    ("logs", 0, False),
                    ("nonce", 40_000, False),
                    ("nonce", 0, True),
                )
            ),
        ]
        for count, cell in enumerate(cells, 1):
            node.answer = partial(cell.respond, node.name)
            assert await send(session, cell) != cell.success(cell.calls[0])
            node.answer = partial(cell.respond, "as a second node")
            assert await send(session, cell) == cell.success(cell.calls[0])
            await until(
                lambda count=count: billed_calls(rig) >= count, what="the complete response is billed"
            )
        assert billed_calls(rig) == len(cells)
