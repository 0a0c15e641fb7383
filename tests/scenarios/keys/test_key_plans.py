"""A customer on a plan, on a whole gateway: its quota, the operator's alerts, and its view of its own usage."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import aiohttp
import pytest

from support import until
from support.clients.keys import add_key, outcome
from support.gateway import QUICK, Gateway, calm_lab

pytestmark = pytest.mark.scenario

USAGE = "/nodegate/usage"
CHANNEL = """
[alerts]
group = 0

[alerts.channels.file]
kind = "command"
command = ["sh", "-c", "cat >> {file}"]
"""


async def get(session: aiohttp.ClientSession, url: str, **headers: str) -> tuple[str, Any]:
    """The rule that refuses the request, if any, and the response's body."""
    async with session.get(url, headers=headers) as response:
        return response.headers.get("x-nodegate-rule", ""), await response.json(content_type=None)


async def test_a_customer_and_the_operator_both_see_a_quota_run_out(tmp_path) -> None:
    alerts = tmp_path / "alerts"
    alerts.touch()
    async with calm_lab() as lab, aiohttp.ClientSession() as session:
        nodes = await lab.start(1, "evm")
        async with Gateway(nodes, toml=QUICK + CHANNEL.format(file=alerts)) as gateway:
            await gateway.until_serving(nodes[0].id)
            month = datetime.now(UTC).month
            for command in (
                "plans add basic --per-month 100 --note private-plan",
                "plans set basic --per-month 5 --per-10s 100000",
            ):
                assert (await gateway.cli(*command.split())).code == 0
            acme = await add_key(gateway, "acme", plan="basic", note="private-key")
            other = await add_key(gateway, "other", plan="basic", origins=["https://app.example"])
            outcomes = [await outcome(session, acme) for _ in range(6)]
            if datetime.now(UTC).month != month:
                pytest.skip("the quota has renewed")
            assert outcomes == [""] * 5 + ["key-quota-month"]

            async def exhausted() -> Any:
                _, body = await get(session, acme + USAGE, **{"x-nodegate-key-name": "other"})
                return body.get("status") == "exhausted" and body

            own = await until(exhausted, what="the customer sees the exhausted quota", every=0.5)
            assert (own["key"], own["plan"], own["this_month"]["calls"]) == ("acme", "basic", 5)
            assert own["limits"] == {"per_10s": 100_000, "calls_per_month": 5}
            assert own["quotas"][0]["remaining"] == 0
            assert "private" not in str(own)

            in_header = {"Authorization": f"Bearer {other.rpartition('/')[2]}"}
            _, own = await get(session, gateway.url + USAGE, Origin="https://app.example", **in_header)
            assert (own["key"], own["this_month"]["calls"]) == ("other", 0)
            assert (await get(session, other + USAGE))[0] == "key-origin"
            assert (await get(session, gateway.url + USAGE, **{"x-nodegate-key-name": "acme"}))[
                0
            ] == "http-method"
            assert (await get(session, f"{gateway.url}/ngk_{'a' * 32}{USAGE}"))[0] == "key-unknown"

            for share in ("80%", "100%"):
                text = f"acme has reached {share} of its quota"
                await until(lambda text=text: text in alerts.read_text(), what=f"the alert at {share}")

            await gateway.api("DELETE", "/api/v1/keys/acme")
            assert (await get(session, acme + USAGE))[0] == "key-revoked"

            slow = await add_key(gateway, "slow", per_10s=30)

            async def is_limited() -> bool:
                return (await get(session, slow + USAGE))[0] == "budget-10s"

            await until(is_limited, what="reading the usage counts against the rate limit")
