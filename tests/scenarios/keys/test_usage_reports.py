"""`nodegate keys usage` covers the days that were asked for, and says when it may lack calls."""

from __future__ import annotations

import asyncio
from datetime import UTC, date, datetime

import aiohttp
import pytest

from support import until
from support.clients.keys import add_key, calls_by_method, outcome
from support.cluster.consul import ConsulAgent
from support.gateway import QUICK, Gateway, ids, quick_lab

pytestmark = pytest.mark.scenario


async def test_relative_days_count_from_today() -> None:
    days_ago = {"--since 7d": [6, 0], "--since 7d --until 1d": [7, 1], "--since 1d --until 1d": [1, 1]}
    async with Gateway() as gateway:
        for options, expected in days_ago.items():
            today = datetime.now(UTC).date()
            report = (await gateway.cli("keys", "usage", "--json", *options.split())).json
            found = [(today - date.fromisoformat(report[end])).days for end in ("since", "until")]
            assert found == expected or datetime.now(UTC).date() != today


async def until_warnings(gateway: Gateway, *expected: str) -> None:
    async def match() -> bool:
        warnings = (await gateway.api("GET", "/api/v1/usage"))["incomplete"]
        return tuple(warning.partition(",")[0] for warning in warnings) == expected

    await until(match, every=0.2, what=f"the report warns of {expected}")


async def test_a_report_warns_while_another_gateway_serves_without_its_daemon() -> None:
    with ConsulAgent() as consul:
        toml = f'{QUICK}[registry]\nurl = "{consul.url}"\n[cluster]\n'
        async with (
            quick_lab() as lab,
            aiohttp.ClientSession() as session,
            Gateway(toml=toml + 'name = "a"\n') as a,
            Gateway(await lab.start(1, "evm"), toml=toml + 'name = "b"\n') as b,
        ):
            url = await add_key(b, "acme")
            await asyncio.gather(b.until_serving(*ids(lab.nodes)), until_warnings(b))
            await b.terminate()
            assert [await outcome(session, url) for _ in range(5)] == [""] * 5
            await until_warnings(a, "gateway b is down")

            await b.start()
            await b.interrupt()
            await until_warnings(a)
            assert sum((await calls_by_method(a)).values()) == 5
