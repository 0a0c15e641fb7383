"""The admin API for plans, on the real service without HAProxy."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from nodegate.haproxy.contract.paths import Paths
from nodegate.keys.service import ApiKeyService
from nodegate.web.api.app import create_app
from support.daemon.daemon_double import TOKEN, DaemonDouble


@pytest.fixture
async def api(daemon: DaemonDouble, tmp_path: Path) -> AsyncIterator[httpx.AsyncClient]:
    """A caller with the token, on a gateway with the plan `basic` and its key `acme`."""
    context = daemon.context()
    context.api_keys = service = ApiKeyService(context, Paths(directory=tmp_path / "haproxy"), None)
    transport = httpx.ASGITransport(create_app(context))
    headers = {"Authorization": f"Bearer {TOKEN}"}
    async with httpx.AsyncClient(
        transport=transport, base_url="http://127.0.0.1:9780/api/v1", headers=headers
    ) as client:
        await client.post("plans", json={"name": "basic", "per_10s": 10, "calls_per_day": 100})
        await client.post("keys", json={"name": "acme", "plan": "basic"})
        yield client
    await service.close()


async def limits(api: httpx.AsyncClient, key: str, **changes: Any) -> tuple[object, ...]:
    """The key's rate limit, quota and overrides after the changes."""
    response = await api.patch(f"keys/{key}", json=changes)
    assert response.status_code == 200, response.text
    row = response.json()
    return row["per_10s"], row["calls_per_day"], row["overrides"]


async def test_a_key_follows_its_plan_except_where_it_overrides_it(api: httpx.AsyncClient) -> None:
    await api.post("keys", json={"name": "vip", "plan": "basic", "calls_per_day": None})
    assert await limits(api, "acme", per_10s=10) == (10, 100, ["per_10s"])
    assert (await api.patch("plans/basic", json={"per_10s": 20, "calls_per_day": 200})).json()["keys"] == 2
    assert await limits(api, "acme") == (10, 200, ["per_10s"])
    assert await limits(api, "vip") == (20, None, ["calls_per_day"])
    assert await limits(api, "vip", inherit=["calls_per_day"]) == (20, 200, [])


async def test_a_key_keeps_its_limits_when_it_joins_or_leaves_a_plan(api: httpx.AsyncClient) -> None:
    await api.post("keys", json={"name": "older", "calls_per_day": 5})
    assert await limits(api, "older", plan="basic") == (10, 5, ["calls_per_day"])
    await api.patch("plans/basic", json={"per_10s": 20})
    assert await limits(api, "acme", plan=None) == (20, 100, [])


async def test_a_plan_is_deleted_only_without_keys_and_its_revoked_keys_need_another(
    api: httpx.AsyncClient,
) -> None:
    refused = await api.delete("plans/basic")
    assert (refused.status_code, "in use by acme" in refused.text) == (409, True)
    await api.delete("keys/acme")
    assert (await api.delete("plans/basic")).status_code == 200
    assert (await api.get("plans")).json() == {"plans": []}
    assert (await api.post("keys", json={"name": "new", "plan": "basic"})).status_code == 422
    assert "its plan basic was deleted" in (await api.post("keys/acme/rotate")).text
    assert (await api.post("plans", json={"name": "basic", "per_10s": 3})).status_code == 201
    assert (await api.post("keys/acme/rotate")).json()["key"]["per_10s"] == 3


@pytest.mark.parametrize(
    ("request_line", "document", "field"),
    [
        *(("POST plans", {"name": name}, "name") for name in ("=1+1", "<b>x</b>", "[red]x", "a/b", "none")),
        ("POST plans", {"name": "new", "pools": ["nowhere"]}, "pools"),
        ("PATCH plans/basic", {"units_per_month": 0}, "units_per_month"),
        ("PATCH plans/basic", {"expires_at": "2030-01-01T00:00:00Z"}, "expires_at"),
        ("PATCH keys/acme", {"plan": "basics"}, "plan"),
        ("PATCH keys/acme", {"plan": "=basic"}, "plan"),
        ("PATCH keys/acme", {"inherit": ["note"]}, "inherit"),
        ("PATCH keys/acme", {"inherit": ["per_10s"], "per_10s": 5}, "inherit"),
        ("PATCH keys/acme", {"inherit": ["per_10s"], "plan": None}, "inherit"),
    ],
    ids=str,
)
async def test_bad_input_is_refused_by_field_and_changes_nothing(
    api: httpx.AsyncClient, request_line: str, document: dict[str, Any], field: str
) -> None:
    before = [(await api.get(path)).json() for path in ("plans", "keys")]
    response = await api.request(*request_line.split(), json=document)
    assert response.status_code == 422
    assert response.json()["error"]["faults"][0]["key"].startswith(field)
    assert [(await api.get(path)).json() for path in ("plans", "keys")] == before
