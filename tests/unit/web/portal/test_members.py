"""The page's side of `nodegate join`, with a stand-in for the owner's gateway."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import httpx
import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import RawTestServer

from nodegate.errors import BadDocument
from nodegate.health.consensus.schedule import metered_interval
from nodegate.model import Intent, Node, Ownership
from nodegate.model.trust import is_on_probation, owner_of
from nodegate.nodes.joining.messages import key_name_prefix, membership_proof, rate_limits
from nodegate.policy.values import key_hash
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
    email: str = OWNER
    secret: str = SECRET

    @property
    def proof(self) -> str:
        return membership_proof(self.name, key_hash(self.secret.encode()))

    async def handle(self, request: web.BaseRequest) -> web.Response:
        if self.refusal or request.headers.get("x-api-key") != self.secret:
            return web.json_response({"error": f"no (rule {self.refusal or 'key-required'})"}, status=401)
        if request.path == "/nodegate/usage":
            return web.json_response({"key": self.name, "limits": rate_limits(40)})
        async with (
            ClientSession(headers={"X-IOTA-API-Version": "1"}) as session,
            session.post(self.rig.node.url, json=await request.json()) as response,
        ):
            return web.Response(status=response.status, body=await response.read())

    async def apply(self, **changes: str) -> httpx.Response:
        form = {"email": self.email, "url": self.url, "kind": "iri", "name": self.name, "secret": SECRET}
        return await self.browser.http.post("/api/members", data=form | changes)

    async def join(self, earlier: str = "") -> None:
        assert (await self.apply(earlier=earlier)).status_code == 200
        await confirm(self.rig, self.browser)

    async def refresh(self, **form: str) -> httpx.Response:
        return await self.browser.http.post(f"/api/members/{self.name}/refresh", data=form)


@asynccontextmanager
async def gateway(rig: Rig, browser: Browser, host: str, email: str = OWNER) -> AsyncIterator[Volunteer]:
    volunteer = Volunteer(rig, browser, email=email)
    async with RawTestServer(volunteer.handle, host=host) as server:
        volunteer.url = f"http://{host}:{server.port}"
        volunteer.name = key_name_prefix(BASE, volunteer.url, email) + "1"
        yield volunteer


@pytest.fixture
async def volunteer(rig: Rig, browser: Browser) -> AsyncIterator[Volunteer]:
    async with gateway(rig, browser, "127.0.0.1") as volunteer:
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


OTHER = "other@example.org"


@pytest.fixture
async def gone(rig: Rig, browser: Browser) -> Volunteer:
    """A member whose address no longer responds."""
    async with gateway(rig, browser, "127.0.0.2") as volunteer:
        await volunteer.join()
    return volunteer


async def states(rig: Rig) -> list[State]:
    """In the order of the addresses."""
    found = await rig.service.store.transact(queries.listed)
    return [each.state for each in sorted(found, key=lambda each: each.address)]


async def move(rig: Rig, browser: Browser, email: str, earlier: str, host: str = "127.0.0.3") -> None:
    rig.clock.forward(REFRESH_INTERVAL)
    async with gateway(rig, browser, host, email) as volunteer:
        await volunteer.join(earlier)


@pytest.mark.parametrize("rig", [{"nodes_per_owner": 1}], indirect=True)
@pytest.mark.parametrize("email", [OWNER, OTHER])
async def test_a_moved_gateway_replaces_its_registration_and_keeps_its_owner(
    rig: Rig, browser: Browser, gone: Volunteer, email: str
) -> None:
    await rig.registry.put(replace(rig.registry.inventory().nodes[0], labels={"volunteer": "ann"}))
    await move(rig, browser, email, f"{gone.name}:{gone.proof}")
    assert await states(rig) == [State.REMOVED, State.ACTIVE]
    nodes = rig.registry.inventory().nodes
    assert [(node.intent, owner_of(node)) for node in nodes] == [
        (Intent.REMOVE, "ann"),
        (Intent.SERVE, "ann"),
    ]


async def test_a_keys_name_lets_nobody_end_its_registration_or_pose_as_its_owner(
    rig: Rig, browser: Browser, gone: Volunteer
) -> None:
    await move(rig, browser, OTHER, f"{gone.name}:{'0' * 64}")
    for form in ({}, {"proof": "é"}, {"secret": SECRET}):
        assert (await gone.refresh(**form)).json()["problem"]
    assert await states(rig) == [State.ACTIVE, State.ACTIVE]
    assert len(set(map(owner_of, rig.registry.inventory().nodes))) == 2


async def test_a_moved_gateway_can_leave(rig: Rig, gone: Volunteer) -> None:
    assert (await gone.refresh(proof=gone.proof)).json()["state"] == State.LEFT
    assert rig.registry.inventory().nodes[0].intent is Intent.REMOVE


@pytest.mark.parametrize("decision", ["drain", "drain, then leave", "ban"])
@pytest.mark.parametrize("email", [OWNER, OTHER])
async def test_a_move_does_not_escape_an_operators_decision(
    rig: Rig, browser: Browser, gone: Volunteer, decision: str, email: str
) -> None:
    if decision == "ban":
        await rig.service.operator.ban("127.0.0.2", "")
    else:
        await rig.registry.put(replace(rig.registry.inventory().nodes[0], intent=Intent.DRAIN))
    if decision.endswith("leave"):
        await gone.refresh(proof=gone.proof)
    await move(rig, browser, email, "" if email == OWNER else f"{gone.name}:{gone.proof}")
    assert (await states(rig))[1] is State.WAITING


async def test_an_approval_settles_the_decision_for_later_moves(
    rig: Rig, browser: Browser, gone: Volunteer
) -> None:
    await rig.registry.put(replace(rig.registry.inventory().nodes[0], intent=Intent.DRAIN))
    await move(rig, browser, OWNER, f"{gone.name}:{gone.proof}")
    [waiting] = (await rig.service.operator.listed("waiting")).registrations
    rig.clock.forward(REFRESH_INTERVAL)
    await rig.service.operator.approve(waiting.id)
    await move(rig, browser, OWNER, "", "127.0.0.4")
    assert await states(rig) == [State.REMOVED, State.ACTIVE, State.ACTIVE]


async def test_only_a_secret_that_the_gateway_confirms_is_taken(rig: Rig, volunteer: Volunteer) -> None:
    await volunteer.join()
    new = "ngk_" + "b2" * 16
    volunteer.refusal = "key-revoked"
    assert (await volunteer.refresh(secret=new)).json()["state"] == State.ACTIVE
    assert (await volunteer.refresh(secret="file:/example")).status_code == 403
    assert rig.registry.inventory().nodes[0].key == SECRET
    volunteer.refusal, volunteer.secret = "", new
    assert not (await volunteer.refresh(secret=new)).json()["problem"]
    assert rig.registry.inventory().nodes[0].key == new
    assert (await volunteer.refresh(proof=volunteer.proof)).json()["state"] == State.LEFT


async def test_a_ban_of_the_owner_that_a_node_shows_holds_until_it_is_lifted(
    rig: Rig, gone: Volunteer
) -> None:
    [node] = rig.registry.inventory().nodes
    added = Node(id="added", url="http://192.0.2.9:1", kind="iri", labels=node.labels)
    await rig.registry.put(added)
    done = await rig.service.operator.ban(owner_of(node), "")
    assert (done.ban.subject, done.drained, await states(rig)) == (OWNER, ("added",), [State.BANNED])

    # As from an outdated registry.
    await rig.registry.put(replace(rig.registry.inventory().nodes[0], intent=Intent.SERVE))
    await rig.service.watch.check_all()
    assert [each.intent for each in rig.registry.inventory().nodes] == [Intent.REMOVE, Intent.DRAIN]
    assert (await rig.service.operator.unban(owner_of(node))).subject == OWNER


async def test_an_owner_without_a_registration_is_banned_by_its_address(rig: Rig) -> None:
    node = Node(id="a", url="http://192.0.2.9:1", kind="iri", labels={"volunteer": "ann"})
    await rig.registry.put(replace(node, ownership=Ownership.THIRD_PARTY))
    with pytest.raises(BadDocument, match="nor a node's owner"):
        await rig.service.operator.ban("bob", "")
    done = await rig.service.operator.ban("ann", "")
    assert (done.ban.subject, done.drained) == ("192.0.2.9/32", ("a",))


async def test_the_page_names_its_chain(tmp_path: Path) -> None:
    rig = Rig(tmp_path, pools={"main": {"kind": "evm", "chain": "10"}})
    rig.open()
    browser = Browser(rig)
    await browser.get("/")
    await browser.http.aclose()
    assert "nodes on chain 10 (OP Mainnet)" in browser.text
