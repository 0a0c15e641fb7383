"""Damage to the cache's files, while they are in use, costs only hits."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from support import until
from support.dataplane.cache_rig import (
    TOKEN,
    CacheRig,
    block,
    get_logs,
    rpc,
    without_deadlines,
)
from support.dataplane.policy_rig import BEHIND

pytestmark = pytest.mark.scenario

GENEROUS = "[budget]\nper_10s = 1000000\nper_1m = 1000000\n"
BALANCES = [rpc("eth_getBalance", TOKEN, hex(number), id=number) for number in range(1, 30)]
REQUESTS = [*map(block, range(1, 10)), get_logs(1, 5), BALANCES[0], BALANCES]


def flip_bits(content: bytes) -> bytes:
    damaged = bytearray(content)
    chance = random.Random(1)
    for offset in range(0, len(damaged), 1500):
        damaged[chance.randrange(offset, len(damaged))] ^= 1 << chance.randrange(8)
    return bytes(damaged)


DAMAGES: list[Callable[[bytes], bytes]] = [
    lambda content: b"",
    lambda content: content[: len(content) // 2],
    lambda content: content.replace(b"used_at REAL", b"used_it REAL"),
    flip_bits,
]


def damage_files(directory: Path, damage: Callable[[bytes], bytes]) -> None:
    for file in directory.iterdir():
        with suppress(FileNotFoundError):
            file.write_bytes(damage(file.read_bytes()))


async def test_responses_stay_right_and_hits_return(monkeypatch: pytest.MonkeyPatch) -> None:
    without_deadlines(monkeypatch)
    async with CacheRig(BEHIND + GENEROUS) as rig:
        for name in ("one", "two"):
            await rig.chain_node(name, transactions=300)
        expected = [(await rig.post(request)).json for request in REQUESTS]

        async def all_are_hits() -> bool:
            await rig.cache.maintain()
            await rig.agree()
            await rig.driver.cache.purge()
            responses = [await rig.post(request) for request in REQUESTS]
            assert [response.json for response in responses] == expected
            return all(response.headers.get("x-cache") == "hit" for response in responses)

        await until(all_are_hits, what="the cache is filled", every=0.2)
        for damage in DAMAGES:
            damage_files(rig.state / "cache", damage)
            await until(all_are_hits, what="the cache has recovered", every=0.2)
