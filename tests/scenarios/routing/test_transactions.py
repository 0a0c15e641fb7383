"""A transaction whose node dies or fails goes to another one, and the client gets what one good node would have said."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from typing import Any

import aiohttp
import pytest
from eth_utils import keccak

from nodegate.keys.guard_files import KeyFiles
from nodegate.policy.values import key_hash
from support import until
from support.dataplane.dataplane_support import Request, http
from support.dataplane.policy_rig import BEHIND, PolicyRig
from support.dataplane.rpc_nodes import MISSING, NONCE, RpcPool, encoded, responding, rpc, rpc_case, rpc_pool
from support.sharing import ON_FILE_LOOP, per_case, per_file

pytestmark = [pytest.mark.scenario, ON_FILE_LOOP]

RAW = bytes.fromhex("02" + "ab" * 60)
LARGE_RAW = bytes.fromhex("02" + "cd" * 20_000)


def send(raw: bytes = RAW) -> dict[str, Any]:
    return rpc("eth_sendRawTransaction", "0x" + raw.hex(), call_id="tx")


def success(raw: bytes = RAW) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": "tx", "result": "0x" + keccak(raw).hex()}


def error(message: str) -> dict[str, Any]:
    return {"error": {"code": -32000, "message": message}}


def dies(request: Request) -> bytes | None:
    return None if b"eth_sendRawTransaction" in request.body else responding({"result": "0x1"})(request)


def rejects(message: str, found: object = None) -> Callable[[Request], bytes]:
    """A node that rejects transactions, and has `found` for all other calls."""
    return responding(lambda call: error(message) if "send" in call["method"] else {"result": found})


KNOWN = rejects("already known")


@per_file
async def shared() -> AsyncIterator[PolicyRig]:
    async with PolicyRig(kind="evm") as rig:
        yield rig


@per_case
async def pool(shared: PolicyRig) -> AsyncIterator[RpcPool]:
    async with rpc_case(shared) as case:
        yield case


async def test_the_client_gets_its_hash_only_if_a_node_has_the_transaction() -> None:
    mined = {"hash": success()["result"], "blockNumber": "0x1"}
    crashes = responding({"error": {"code": -32603, "message": "method handler crashed"}})
    cases = {
        "accepted by the next node": (dies, responding({"result": success()["result"]}), None),
        "passed on before the node died": (dies, KNOWN, None),
        "behind a proxy": (lambda _: http(b"", 502), KNOWN, None),
        "after an internal error": (crashes, KNOWN, None),
        "mined meanwhile": (dies, rejects("nonce too low", mined), None),
        "another transaction has the nonce": (dies, rejects("nonce too low"), "nonce too low"),
        "no replacement": (dies, rejects("replacement transaction underpriced", mined), "underpriced"),
        "the client's own duplicate": (KNOWN, KNOWN, "already known"),
        "a duplicate that the first node has not taken": (responding(MISSING), KNOWN, "already known"),
    }
    async with rpc_pool() as pool:
        for name, (first, others, message) in cases.items():
            # The client stays with the node that has taken its last transaction.
            pool.reset()
            await pool.call(send())
            pool.nodes.sort(key=lambda node: not node.requests)
            pool.reset(first, others, others)
            response = await pool.call(send())
            if message is None:
                assert response == success(), name
            else:
                assert message in response["error"]["message"], name


async def test_batches_websockets_and_large_transactions_are_resent_too(pool: RpcPool) -> None:
    seen: set[str] = set()

    def dies_first(request: Request) -> bytes | None:
        """Whichever node gets a transaction first dies, after it has passed the transaction on."""
        call = json.loads(request.body)
        if not isinstance(call, dict) or "send" not in call["method"]:
            return responding({"result": "0x1"})(request)
        is_new = call["params"][0] not in seen
        seen.add(call["params"][0])
        return None if is_new else KNOWN(request)

    async with aiohttp.ClientSession() as session:
        pool.reset(*[dies_first] * 3)
        async with session.ws_connect(f"ws://127.0.0.1:{pool.rig.port}") as socket:

            async def over_websocket(call: object) -> Any:
                await socket.send_json(call)
                return await socket.receive_json()

            async def in_batch(call: object) -> Any:
                return (await pool.call([NONCE, call]))[1]

            for raw in (RAW, LARGE_RAW):
                expected = success(raw)
                for submit in (pool.call, in_batch, over_websocket):
                    seen.clear()
                    assert await submit(send(raw)) == expected, submit
                    assert (await submit(send(raw)))["error"]["message"] == "already known", submit


async def test_a_transaction_that_reaches_no_living_node_is_an_error(pool: RpcPool) -> None:
    pool.reset(dies, dies, dies)
    response = await pool.rig.ask(encoded(send()))
    assert (response.status, "result" in response.json) == (502, False)
    pool.reset(KNOWN, KNOWN, KNOWN)
    await pool.nodes[0].stop()  # a refused connection is no first attempt
    assert (await pool.call(send()))["error"]["message"] == "already known"


async def test_a_slow_response_to_a_duplicate_does_not_count_as_a_retry() -> None:
    async with rpc_pool(size=1) as pool:
        (node,) = pool.nodes
        pool.reset(KNOWN)
        node.gate.clear()
        call = asyncio.create_task(pool.call(send()))
        await until(lambda: node.requests)
        await asyncio.wait([call], timeout=2.5)  # beyond `hedging.CHECK_DELAY`
        node.gate.set()
        assert (await call)["error"]["message"] == "already known"


async def test_a_broadcast_returns_the_hash_if_the_only_node_that_accepted_it_has_died() -> None:
    async with rpc_pool("[methods.eth_sendRawTransaction]\nnodes = 3\n") as pool:
        pool.reset(KNOWN, KNOWN, KNOWN)
        assert (await pool.call(send()))["error"]["message"] == "already known"
        pool.reset(KNOWN, dies, dies)
        assert await pool.call(send()) == success()


async def test_an_unmatched_error_is_counted_until_the_policy_gets_an_entry_for_it() -> None:
    async with rpc_pool() as pool:
        for height in (7, 0x1312CF6):
            pool.reset(responding(error(f"Slot {height} of {'5f1c' * 16} has\tgone")))
            assert "error" in await pool.call(NONCE)
        await pool.counts()
        ((unmatched, seen),) = pool.rig.driver.outcomes.unmatched.items()
        assert (unmatched.code, unmatched.message, seen.count) == (-32000, "slot {number} of * has gone", 2)

        await pool.rig.put(BEHIND + f'[[errors]]\nclass = "missing"\nmessage = "{unmatched.message}"\n')

        async def is_retried() -> bool:
            return "result" in await pool.call(NONCE)

        await until(is_retried, what="the entry is active")


async def test_a_resent_transaction_that_the_gateway_confirms_is_billed_once() -> None:
    secret = "k" * 40
    policy = f'[keys.acme]\nhash = "{key_hash(secret.encode())}"\n'
    async with rpc_pool(policy) as pool:
        # HAProxy bills the single call, and the relay the batch.
        for request in (send(), [NONCE, send()]):
            pool.reset()
            await pool.call(send())
            pool.nodes.sort(key=lambda node: not node.requests)
            pool.reset(dies, KNOWN, KNOWN)
            assert success()["result"] in json.dumps(await pool.call(request, X_Api_Key=secret))

        def billed_calls() -> int:
            files = KeyFiles(pool.rig.driver.paths)
            parts = [part for each in files.counter_files().items() for part in files.read_counters(*each)[1]]
            counts = (count for part in parts for count in part.counts)
            return sum(count.calls for count in counts if count.method == "eth_sendRawTransaction")

        await until(lambda: billed_calls() >= 2, what="both calls are billed")
        assert billed_calls() == 2
