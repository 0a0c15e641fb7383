"""The page's side of `nodegate join`, with a stand-in for the owner's gateway."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from pathlib import Path

import httpx
import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import RawTestServer

from nodegate.common.model import Intent
from nodegate.common.model.trust import is_on_probation
from nodegate.core.health.consensus.schedule import metered_interval
from nodegate.core.joining import key_name_prefix, rate_limits
from nodegate.web.portal import queries
from nodegate.web.portal.claims import displaced
from nodegate.web.portal.records import Grant, Registration, State
from nodegate.web.portal.watch import REFRESH_INTERVAL
from support import free_port
from support.daemon.portal_double import BASE, OWNER, WAITING, Browser, Rig, link_in

SECRET = "ngk_" + "a1" * 16
GRANT = Grant(name="name", secret=SECRET, capacity=10)
one_per_address = pytest.mark.parametrize("rig", [{"nodes_per_address": 1}], indirect=True)


@dataclass
class Volunteer:
    rig: Rig
    browser: Browser
    url: str = ""
    name: str = ""
    refusal: str = ""

    async def handle(self, request: web.BaseRequest) -> web.Response:
        if self.refusal or request.headers.get("x-api-key") != SECRET:
            return web.json_response({"error": f"no (rule {self.refusal or 'key-required'})"}, status=401)
        if request.path == "/nodegate/usage":
            return web.json_response({"key": self.name, "limits": rate_limits(40)})
        async with (
            ClientSession(headers={"X-IOTA-API-Version": "1"}) as session,
            session.post(self.rig.node.url, json=await request.json()) as response,
        ):
            return web.Response(status=response.status, body=await response.read())

    async def apply(self, **changes: str) -> httpx.Response:
        form = {"email": OWNER, "url": self.url, "kind": "iri", "name": self.name, "secret": SECRET}
        return await self.browser.http.post("/api/members", data=form | changes)

    async def join(self) -> None:
        assert (await self.apply()).status_code == 200
        await confirm(self.rig, self.browser)


@pytest.fixture
async def volunteer(rig: Rig, browser: Browser) -> AsyncIterator[Volunteer]:
    volunteer = Volunteer(rig, browser)
    async with RawTestServer(volunteer.handle) as server:
        volunteer.url = f"http://127.0.0.1:{server.port}"
        volunteer.name = key_name_prefix(BASE, volunteer.url, OWNER) + "1"
        yield volunteer


async def confirm(rig: Rig, browser: Browser) -> None:
    await browser.press(link_in((await rig.post())[-1]))


async def stored(rig: Rig) -> dict[str, Registration]:
    return {each.email: each for each in await rig.service.store.transact(queries.listed)}


async def test_a_joined_node_is_a_third_party_that_is_checked_as_often_as_any(
    rig: Rig, volunteer: Volunteer
) -> None:
    await volunteer.join()
    [node] = rig.registry.inventory().nodes
    assert node.provider is not None
    assert node.provider.requests_per_second == 40
    assert is_on_probation(replace(node, address=None))
    assert metered_interval(node) is None
    assert "40 calls/s" in volunteer.browser.text
    assert SECRET not in volunteer.browser.page.text + repr(await stored(rig))


@pytest.mark.parametrize(
    "changes",
    [
        {"email": "other@example.org"},
        {"email": "x"},
        {"secret": "env:EXAMPLE"},
        {"kind": "evm"},
        {"url": ""},
        {"name": ""},
    ],
)
async def test_a_form_that_does_not_fit_the_key_is_refused(
    rig: Rig, volunteer: Volunteer, changes: dict[str, str]
) -> None:
    assert (await volunteer.apply(**changes)).status_code == 403
    assert await stored(rig) == {}


async def test_a_customers_key_proves_nothing(volunteer: Volunteer) -> None:
    claimed, volunteer.name = volunteer.name, "acme"
    assert "does not confirm" in (await volunteer.apply(name=claimed)).json()["error"]


async def test_a_repeated_request_sends_one_mail_whose_link_needs_a_valid_key(
    rig: Rig, volunteer: Volunteer
) -> None:
    await volunteer.apply()
    await volunteer.apply()
    volunteer.refusal = "key-expired"
    await confirm(rig, volunteer.browser)
    assert "run it again" in volunteer.browser.text
    assert (len(rig.mails), rig.registry.inventory().nodes) == (1, ())


@pytest.mark.parametrize(
    ("refusal", "state", "secret"),
    [("key-revoked", State.LEFT, ""), ("key-expired", State.LEFT, ""), ("key-unknown", State.ACTIVE, SECRET)],
)
async def test_the_page_notices_a_key_that_has_ended(
    rig: Rig, volunteer: Volunteer, refusal: str, state: State, secret: str
) -> None:
    await volunteer.join()
    volunteer.refusal = refusal
    await rig.service.watch.check_all()
    rig.clock.forward(REFRESH_INTERVAL)
    await rig.service.watch.check_all()
    registration = (await stored(rig))[OWNER]
    assert (registration.state, registration.grant and registration.grant.secret) == (state, secret)


@one_per_address
@pytest.mark.parametrize(("intent", "state"), [(Intent.SERVE, State.ACTIVE), (Intent.DRAIN, State.WAITING)])
async def test_a_proof_claims_an_address_but_does_not_undo_an_operators_decision(
    rig: Rig, browser: Browser, volunteer: Volunteer, intent: Intent, state: State
) -> None:
    await browser.register(rig.node.url, "first@example.org")
    await confirm(rig, browser)
    await rig.registry.put(replace(rig.registry.inventory().nodes[0], intent=intent))
    await volunteer.join()
    states = {email: each.state for email, each in (await stored(rig)).items()}
    assert states == {"first@example.org": State.REMOVED, OWNER: state}
    [notice] = [mail for mail in await rig.post() if mail["To"] == "first@example.org"]
    assert "proven control" in notice.get_content()


@pytest.mark.parametrize(
    ("claimed", "held", "grant", "per_address", "gives_way"),
    [
        ("a.example:2000", "a.example:2000", GRANT, 5, True),
        ("a.example:2000", "a.example:3000", None, 1, True),
        ("a.example:2000", "a.example:3000", None, 2, False),
        ("a.example:2000", "a.example:3000", GRANT, 1, False),
        ("a.example:2000", "b.example:2000", None, 1, False),
        ("a.example:2000/mine", "a.example:2000", None, 1, False),
        ("192.0.2.1:2000", "b.example:2000", None, 5, True),
    ],
)
def test_a_proof_displaces_only_what_it_covers(
    claimed: str, held: str, grant: Grant | None, per_address: int, gives_way: bool
) -> None:
    claim = replace(WAITING, id="new", email=OWNER, url=f"http://{claimed}", grant=GRANT)
    other = replace(WAITING, url=f"http://{held}", grant=grant)
    assert bool(displaced(claim, [other], per_address=per_address)) is gives_way
    assert not displaced(replace(claim, grant=None), [other], per_address=per_address)


@pytest.mark.parametrize(
    ("kind", "named"), [("rebased", ["json-rpc-address"]), ("iri", ["API_HOST"]), ("", [])]
)
async def test_advice_names_only_the_settings_of_the_nodes_kind(
    tmp_path: Path, kind: str, named: list[str]
) -> None:
    rig = Rig(tmp_path, {"pools": ["main", "new"]}, {"main": {"kind": "iri"}, "new": {"kind": "rebased"}})
    rig.open()
    browser = Browser(rig)
    await browser.register(f"127.0.0.1:{free_port()}", kind=kind)
    await browser.http.aclose()
    await rig.service.store.close()
    assert "Connection refused" in browser.text
    assert [each for each in ("json-rpc-address", "API_HOST") if each in browser.text] == named
