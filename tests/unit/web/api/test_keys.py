"""The admin API for keys and usage, on the real service without HAProxy."""

from __future__ import annotations

import struct
from collections.abc import AsyncIterator
from datetime import date, timedelta
from pathlib import Path
from typing import Any

import httpx
import pytest

from nodegate.haproxy.contract.paths import Paths
from nodegate.keys.definitions import day_of
from nodegate.keys.service import ApiKeyService
from nodegate.web.api.app import create_app
from support.daemon.daemon_double import METRICS_TOKEN, TOKEN, DaemonDouble

KEYS = "/api/v1/keys"


@pytest.fixture
async def api(daemon: DaemonDouble, tmp_path: Path) -> AsyncIterator[httpx.AsyncClient]:
    """A caller with the token, on a gateway with the key `acme`."""
    context = daemon.context()
    context.api_keys = service = ApiKeyService(context, Paths(directory=tmp_path / "haproxy"), None)
    transport = httpx.ASGITransport(create_app(context))
    headers = {"Authorization": f"Bearer {TOKEN}"}
    async with httpx.AsyncClient(
        transport=transport, base_url="http://127.0.0.1:9780", headers=headers
    ) as client:
        await client.post(KEYS, json={"name": "acme", "calls_per_month": 100, "methods": ["eth_*"]})
        yield client
    await service.close()


@pytest.mark.parametrize(
    "fields",
    [
        *(
            {"name": name}
            for name in ("=1+1", "<b>x</b>", "[red]x", "a\nb", "a/b", "", "x" * 65, "ngk_" + "a" * 32)
        ),
        {"note": "a\x1b[2J"},
        {"calls_per_day": 0},
        {"calls_per_day": "5"},
        {"per_1m": True},
        {"methods": ["a b"]},
        {"methods": ["*_call"]},
        {"origins": ["https://a.example/app"]},
        {"origins": ["https://a.example\thttps://b"]},
        {"pools": ["nowhere"]},
        {"expires_at": "2030-01-01T00:00:00"},
        {"expires_at": "0001-01-01T00:00:00+05:00"},
        {"hash": "0" * 64},
    ],
    ids=str,
)
async def test_bad_input_is_refused_by_field_and_changes_nothing(
    api: httpx.AsyncClient, fields: dict[str, Any]
) -> None:
    before = (await api.get(KEYS)).json()
    for response in (
        await api.post(KEYS, json={"name": "new"} | fields),
        await api.patch(f"{KEYS}/acme", json=fields),
    ):
        assert response.status_code == 422
        assert [
            fault["key"].partition(".")[0].partition("[")[0] for fault in response.json()["error"]["faults"]
        ] == [*fields]
        assert "a" * 32 not in response.text
    assert (await api.get(KEYS)).json() == before


async def test_a_key_keeps_its_settings_from_creation_to_revocation_and_back(api: httpx.AsyncClient) -> None:
    assert (await api.post(KEYS, json={"name": "acme"})).status_code == 409
    assert "acme" in (await api.get(f"{KEYS}/acmee")).json()["error"]["message"]
    changed = (await api.patch(f"{KEYS}/acme", json={"methods": [], "note": "<b>=x"})).json()
    assert (changed["methods"], changed["calls_per_month"], changed["note"]) == ([], 100, "<b>=x")
    assert (await api.delete(f"{KEYS}/acme")).json() == (await api.delete(f"{KEYS}/acme")).json()
    issued = (await api.post(f"{KEYS}/acme/rotate", json={"grace_seconds": 60})).json()
    assert issued["key"] == changed | {"ends_with": issued["secret"][-4:]}, "the revoked secret gets no grace"
    assert issued["secret"] not in (await api.get(KEYS)).text


async def test_the_token_for_metrics_sees_keys_only_in_the_metrics(api: httpx.AsyncClient) -> None:
    api.headers["Authorization"] = f"Bearer {METRICS_TOKEN}"
    assert {(await api.get(path)).status_code for path in (KEYS, "/api/v1/usage")} <= {401, 403}
    assert 'nodegate_api_keys{state="active"} 1' in (await api.get("/metrics")).text


async def test_counter_files_become_usage_and_earlier_days_count_towards_the_monthly_quota(
    api: httpx.AsyncClient, daemon: DaemonDouble, tmp_path: Path
) -> None:
    today = day_of(daemon.clock.now())
    earlier = today - timedelta(3)
    assert earlier.month == today.month
    for source, (day, calls) in enumerate(((earlier, 40), (today, 2)), 1):
        records = [
            struct.pack("=QQQ64s64s", calls, 5 * calls, 1, b"acme", method) for method in (b"", b"eth_call")
        ]
        file = tmp_path / "haproxy" / f"key-usage-{(day - date(1970, 1, 1)).days}.v1"
        file.write_bytes(struct.pack("=QQ", source, 3) + b"".join(records) + b"truncated")
    for _ in range(2):
        assert (await api.get("/api/v1/usage", params={"format": "csv"})).text.splitlines() == [
            "day,key,method,calls,units",
            f"{earlier},acme,eth_call,40,200",
            f"{today},acme,eth_call,2,10",
        ]
    assert list((tmp_path / "haproxy").glob("key-usage-*")) == [file]
    row = (await api.patch(f"{KEYS}/acme", json={"calls_per_day": 9})).json()
    assert (row["calls_today"], row["calls_this_month"]) == (2, 42)
    assert (tmp_path / "haproxy" / "api-keys").read_text().endswith("\t0\t40\t0\t0\t0\t0\t0\t0\t0\t0\n")
    assert (await api.get("/api/v1/usage", params={"key": "nobody"})).status_code == 404
    assert (await api.get("/api/v1/usage", params={"since": "9999-01-01"})).status_code == 422
