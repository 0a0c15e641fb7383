"""`/api/v1/registrations` and `nodegate registrations`, over the real operator's side of a portal."""

from __future__ import annotations

from collections.abc import AsyncIterator

import httpx
import pytest

from nodegate.web.api.app import create_app
from support.daemon.daemon_double import TOKEN, DaemonDouble
from support.daemon.portal_double import waiting_node


@pytest.fixture
async def portal(daemon: DaemonDouble) -> AsyncIterator[httpx.AsyncClient]:
    context = daemon.context()
    transport = httpx.ASGITransport(create_app(context), raise_app_exceptions=False)
    headers = {"Authorization": f"Bearer {TOKEN}"}
    async with (
        waiting_node(context),
        httpx.AsyncClient(
            transport=transport, base_url="http://127.0.0.1:9780/api/v1", headers=headers
        ) as client,
    ):
        yield client


async def test_without_a_portal_every_registration_route_names_the_missing_setting(
    api: httpx.AsyncClient,
) -> None:
    for answer in (
        await api.get("/api/v1/registrations"),
        await api.post("/api/v1/registrations/r1/approve"),
        await api.get("/api/v1/registrations/bans"),
    ):
        assert answer.status_code == 403
        assert "portal.listen" in answer.json()["error"]["message"]


async def test_a_waiting_node_is_approved_once(portal: httpx.AsyncClient, daemon: DaemonDouble) -> None:
    document = (await portal.get("/registrations")).json()
    assert [row["state"] for row in document["registrations"]] == ["waiting"]
    assert document["mails"] == {"waiting": 0, "oldest_seconds": None, "error": "", "given_up": []}
    row = (await portal.post("/registrations/r1/approve")).json()
    assert (row["state"], row["node"], row["weight"]) == ("active", "192.0.2.1-14265", 10)
    assert daemon.registry.nodes["192.0.2.1-14265"].address == "192.0.2.1"
    assert (await portal.post("/registrations/r1/approve")).status_code == 409
    assert (await portal.post("/registrations/nobody/approve")).status_code == 404
    assert (await portal.get("/registrations?state=waiting")).json()["registrations"] == []
    assert (await portal.get("/registrations?state=odd")).status_code == 422


async def test_a_rejected_node_never_joins_and_its_owner_is_notified(
    portal: httpx.AsyncClient, daemon: DaemonDouble
) -> None:
    row = (await portal.post("/registrations/r1/reject", json={"reason": "members only"})).json()
    assert (row["state"], row["reason"]) == ("rejected", "members only")
    assert daemon.registry.nodes == {}
    assert (await portal.get("/registrations")).json()["mails"]["waiting"] == 1
    assert (await portal.post("/registrations/r1/reject", json={})).status_code == 409


@pytest.mark.parametrize("subject", ["o@EXAMPLE.org", "@example.org", "192.0.2.1", "192.0.2.0/24"])
async def test_a_ban_ends_the_matching_registrations_and_can_be_lifted(
    portal: httpx.AsyncClient, subject: str
) -> None:
    made = await portal.post("/registrations/bans", json={"subject": subject, "reason": "noise"})
    assert (made.status_code, made.json()["ended"]) == (201, ["r1"])
    [ban] = (await portal.get("/registrations/bans")).json()["bans"]
    assert ban["reason"] == "noise"
    assert (await portal.delete(f"/registrations/bans/{ban['subject']}")).status_code == 200
    assert (await portal.delete(f"/registrations/bans/{ban['subject']}")).status_code == 404


@pytest.mark.parametrize("subject", ["", "nobody", "@", "a@b@c", "192.0.2.0/99", "@-x"])
async def test_an_invalid_ban_subject_is_refused(portal: httpx.AsyncClient, subject: str) -> None:
    answer = await portal.post("/registrations/bans", json={"subject": subject})
    assert answer.status_code == 422
    assert answer.json()["error"]["faults"][0]["key"] == "subject"
