"""A batch passes through the relay unless its client's responses are known to fit into HAProxy's buffer."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from nodegate.relay.requests import dispatch
from support.dataplane.dataplane_support import http
from support.dataplane.rpc_nodes import ADDRESS, MISSING, RpcPool, encoded, gzipped, responding, rpc, rpc_pool

pytestmark = pytest.mark.scenario

WORD = {"result": "0x" + "1" * 64}
LONG = {"result": "0x" + "1" * 2000}
HASH = "0x" + "2" * 64
LESSONS = 3
"""Small responses after which the guard expects another."""


def calls(count: int = 50) -> list[dict[str, Any]]:
    return [
        rpc("eth_call", {"to": ADDRESS, "data": f"0x70a08231{number:064x}"}, "latest", call_id=number)
        for number in range(count)
    ]


class Sender:
    """Sends batches, and notices which of them the relay holds."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._held = 0
        hold = dispatch._hold

        async def counted(*arguments: Any) -> None:
            self._held += 1
            await hold(*arguments)

        monkeypatch.setattr(dispatch, "_hold", counted)

    async def is_held(self, pool: RpcPool, batch: list[dict[str, Any]], **headers: str) -> bool:
        before = self._held
        await pool.rig.ask(encoded(batch), **headers)
        return self._held > before

    async def teach(self, pool: RpcPool, batch: list[dict[str, Any]]) -> None:
        assert [await self.is_held(pool, batch) for _ in range(LESSONS)] == [True] * LESSONS


@pytest.fixture
def sender(monkeypatch: pytest.MonkeyPatch) -> Sender:
    return Sender(monkeypatch)


def unlimited(**gateway: str) -> Any:
    return rpc_pool("[budget]\nper_10s = 1000000\nper_1m = 1000000\n", **gateway)


@pytest.mark.parametrize("send", [http, gzipped])
async def test_batches_stay_in_the_lane_until_one_has_a_large_response(
    sender: Sender, send: Callable[[bytes], bytes]
) -> None:
    async with unlimited() as pool:
        pool.reset(responding(WORD, send))
        await sender.teach(pool, calls())
        assert not await sender.is_held(pool, calls())
        assert await sender.is_held(pool, calls(), by="192.0.2.77")

        pool.reset(responding(LONG, send))
        assert not await sender.is_held(pool, calls())
        pool.reset(responding(WORD, send))
        assert [await sender.is_held(pool, calls(10)) for _ in range(2 * LESSONS)] == [True] * 2 * LESSONS


async def test_a_batch_is_held_if_it_has_too_many_calls_for_the_known_size(sender: Sender) -> None:
    async with unlimited() as pool:
        pool.reset(responding({"result": "0x" + "1" * 500}))
        await sender.teach(pool, calls(10))
        assert [await sender.is_held(pool, calls(count)) for count in (20, 30)] == [False, True]


async def test_what_is_known_of_one_method_says_nothing_about_another(sender: Sender) -> None:
    code = rpc("eth_getCode", ADDRESS, "latest", call_id="code")
    balance = rpc("eth_getBalance", ADDRESS, "latest", call_id="balance")
    async with unlimited() as pool:
        pool.reset(responding(WORD))
        await sender.teach(pool, calls(10))
        assert await sender.is_held(pool, [*calls(10), code])
        assert not await sender.is_held(pool, [*calls(10), balance])


@pytest.mark.parametrize(
    "call",
    [
        rpc("eth_getLogs", {"fromBlock": "0x1", "toBlock": "0x2"}),
        rpc("eth_getBlockReceipts", "0x1"),
        rpc("eth_getTransactionReceipt", HASH),
    ],
    ids=lambda call: call["method"],
)
async def test_batches_of_chain_data_are_always_held(sender: Sender, call: dict[str, Any]) -> None:
    batch = [call | {"id": number} for number in range(10)]
    async with unlimited() as pool:
        pool.reset(responding({"result": []}))
        await sender.teach(pool, batch)
        assert await sender.is_held(pool, batch)


async def test_errors_do_not_show_how_long_results_are(sender: Sender) -> None:
    async with unlimited() as pool:
        pool.reset(responding({"error": {"code": 3, "message": "execution reverted"}}))
        await sender.teach(pool, calls())
        assert await sender.is_held(pool, calls())


@pytest.mark.parametrize("fault", [MISSING, {"result": None}])
async def test_a_fault_in_the_last_call_fails_over_in_the_lane_too(
    sender: Sender, fault: dict[str, Any]
) -> None:
    async with unlimited() as pool:
        pool.reset(responding(WORD))
        await sender.teach(pool, calls())
        pool.reset(
            responding(lambda call: fault if call["id"] == 49 else WORD),
            *[responding(lambda call: fault if call["id"] == 0 else WORD)] * 2,
        )
        assert [each.get("result") for each in await pool.call(calls())] == [WORD["result"]] * 50
