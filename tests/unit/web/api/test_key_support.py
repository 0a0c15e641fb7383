"""What the admin API shows to an operator who supports a customer: a key's requests, and why they were refused."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from nodegate.components import GatewayContext
from nodegate.haproxy.contract.paths import Paths
from nodegate.keys.activity import digest
from nodegate.keys.service import ApiKeyService
from nodegate.web.api.app import create_app
from support.daemon.daemon_double import TOKEN, DaemonDouble
from support.dataplane.access_lines import raw, refused

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
LIMITS = {
    "methods": ["net_*"],
    "per_10s": 50,
    "address_per_1m": 9,
    "units_per_day": 70,
    "calls_per_month": 100,
}


@pytest.fixture
def context(daemon: DaemonDouble) -> GatewayContext:
    return daemon.context()


@pytest.fixture
async def api(context: GatewayContext, tmp_path: Path) -> AsyncIterator[httpx.AsyncClient]:
    """A caller with the token, on a gateway with the key `acme`."""
    context.api_keys = service = ApiKeyService(context, Paths(directory=tmp_path / "haproxy"), None)
    transport = httpx.ASGITransport(create_app(context))
    headers = {"Authorization": f"Bearer {TOKEN}"}
    async with httpx.AsyncClient(
        transport=transport, base_url="http://127.0.0.1:9780", headers=headers
    ) as api:
        (await api.post("/api/v1/keys", json={"name": "acme", **LIMITS})).raise_for_status()
        yield api
    await service.close()


def write_log(directory: Path, *lines: bytes) -> None:
    (directory / "access.log").write_bytes(b"\n".join([*lines, b""]))


async def explained(api: httpx.AsyncClient, wanted: str) -> Any:
    return (await api.get(f"/api/v1/requests/{wanted}")).raise_for_status().json()


@pytest.mark.parametrize(
    ("rule", "limit", "command"),
    [
        ("key-method", "limited to the methods net_*", "keys set acme --method"),
        ("method-restricted", "only if it lists it", "keys set acme --method"),
        ("key-pool", "pools", "keys set acme --pool"),
        ("key-origin", "origins", "keys set acme --origin"),
        ("budget-10s", "50 units in 10 s", "keys set acme --per-10s"),
        ("budget-1m", "budget.per_1m of the policy", "keys set acme --per-1m"),
        ("address-1m", "9 units in 1 min for each address", "keys set acme --address-per-1m"),
        ("cost-over-limit", "9 units", "keys set acme --address-per-1m"),
        ("key-quota-day", "of its 70 units today", "keys set acme --units-per-day"),
        ("key-quota-month", "of its 100 calls this month", "keys set acme --per-month"),
        ("key-expired", "an old secret", "the current secret"),
    ],
)
async def test_a_refusal_by_a_keys_own_restriction_names_the_command_that_lifts_it(
    api: httpx.AsyncClient, tmp_path: Path, rule: str, limit: str, command: str
) -> None:
    write_log(tmp_path, refused(id="one", key="acme", rule=rule))
    found = await explained(api, "one")
    assert limit in found["limit"]
    [advice] = found["advice"]
    assert command in advice
    assert "policy apply" not in advice


async def test_a_revoked_key_is_to_be_rotated(api: httpx.AsyncClient, tmp_path: Path) -> None:
    await api.delete("/api/v1/keys/acme")
    write_log(tmp_path, refused(id="one", key="acme", rule="key-revoked"))
    assert "`nodegate keys rotate acme`" in (await explained(api, "one"))["advice"][0]


async def test_a_plan_is_named_only_for_the_limits_that_come_from_it(
    api: httpx.AsyncClient, tmp_path: Path
) -> None:
    await api.post("/api/v1/plans", json={"name": "pro", "per_10s": 5, "per_1m": 9})
    await api.post("/api/v1/keys", json={"name": "bob", "plan": "pro", "per_1m": 20})
    write_log(tmp_path, *(refused(id=rule, key="bob", rule=rule) for rule in ("budget-10s", "budget-1m")))
    assert "`nodegate plans set pro --per-10s`" in (await explained(api, "budget-10s"))["advice"][0]
    assert "plans set" not in (await explained(api, "budget-1m"))["advice"][0]


async def test_a_keys_name_finds_its_requests(api: httpx.AsyncClient, tmp_path: Path) -> None:
    write_log(tmp_path, refused(id="one", key="acme"), refused(id="two", key="other", path="acme"))
    found = (await api.get("/api/v1/requests?of=acme")).json()
    assert [row["id"] for row in found["requests"]] == ["one"]


async def test_a_recorded_request_is_listed_and_explained_when_the_log_no_longer_has_it(
    api: httpx.AsyncClient, context: GatewayContext, tmp_path: Path
) -> None:
    # In HAProxy's lines, the pool precedes the key.
    line = refused(id="old", key="acme", rule="key-method", trace=TRACE).replace(
        b'"key"', b'"pool": "main", "key"'
    )
    context.key_activity.add(digest([line]), context.clock.now())
    write_log(tmp_path, raw(id="new"))
    activity = (await api.get("/api/v1/keys/acme/activity")).json()
    assert [row["id"] for row in activity["refused"]] == ["old"]
    assert (await explained(api, "old"))["rule"] == "key-method"
    assert (await explained(api, TRACE))["id"] == "old"
    assert (await api.get("/api/v1/keys/nobody/activity")).status_code == 404
    assert (await api.get("/api/v1/keys/acme/activity?period=year")).status_code == 422


async def test_a_trace_is_explained_by_its_first_error_but_cannot_hide_a_request_id(
    api: httpx.AsyncClient, tmp_path: Path
) -> None:
    lines = (raw(0, id="a", trace=TRACE), refused(1, id="b", trace=TRACE), raw(2, id="c", trace=TRACE))
    write_log(tmp_path, *lines)
    for wanted in (TRACE, TRACE.upper(), f"00-{TRACE}-00f067aa0ba902b7-01"):
        found = await explained(api, wanted)
        assert found["id"] == "b"
        assert found["batch"] == []
        assert [text.split()[0] for text in found["same_trace"]] == ["c", "a"]
    write_log(tmp_path, raw(id=TRACE), *lines)
    assert (await explained(api, TRACE))["id"] == TRACE
