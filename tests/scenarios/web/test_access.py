"""docs/concepts/security.md says who may do what: each cell of its table is tried on one running gateway."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from pathlib import Path

import httpx
import pytest

from support import free_port, until
from support.daemon.portal_rig import MailServer, portal_toml
from support.gateway import QUICK, Gateway, quick_lab

pytestmark = [pytest.mark.scenario, pytest.mark.timeout(600)]

PAGE = (Path(__file__).parents[3] / "docs" / "concepts/security.md").read_text("utf-8")
TOML = QUICK.replace("[pools.main]\n", '[pools.main]\nkind = "iri"\n')
OWNER = "owner@example.org"
VIEWER_PASSWORD = "for those who look"


class Visitor:
    """Somebody with one credential, who tries it everywhere: at the admin API, the dashboard and the registration page."""

    def __init__(self, admin: str, portal: str, token: str = "") -> None:
        self.admin = admin
        self.portal = portal
        self._http = httpx.AsyncClient(
            headers={"Authorization": f"Bearer {token}"} if token else {}, timeout=60
        )

    async def log_in(self, password: str) -> None:
        form = {"password": password}
        answer = await self._http.post(f"{self.admin}/ui/login", data=form, headers={"Origin": self.admin})
        assert answer.status_code == 303

    async def api(self, method: str, path: str, document: object = None) -> bool:
        answer = await self._http.request(method, f"{self.admin}{path}", json=document)
        assert answer.is_success or answer.status_code in {401, 403}, answer.text
        return answer.is_success

    async def shown(self, path: str, words: str) -> bool:
        """Whether that page of the dashboard or document of the API has the words."""
        answer = await self._http.get(f"{self.admin}{path}")
        return answer.status_code == 200 and words in answer.text

    async def send(self, path: str, *, seen: str = "/link", **fields: str) -> bool:
        """Send a form of the registration page, as it stands on the page `seen`."""
        page = await self._http.get(f"{self.portal}{seen}")
        [form] = set(re.findall(r'name="form" value="([^"]+)"', page.text))
        answer = await self._http.post(f"{self.portal}{path}", data={"form": form, **fields})
        return answer.status_code < 400

    async def register(self, url: str, email: str, mails: MailServer) -> None:
        """Fill in the form, and press the button behind the link if one comes."""
        before = len(mails.mails)
        assert await self.send("/", seen="/", email=email, place=url, kind="iri")
        await until(lambda: mails.mails[before:], what="a mail")
        if "Confirm" in mails.mails[before].subject:
            link = mails.mails[before].link.removeprefix(self.portal)
            assert await self.send(link, seen=link)

    async def close(self) -> None:
        await self._http.aclose()


def table() -> dict[str, dict[str, bool]]:
    """What may be done, by whom."""
    rows = [
        [cell.strip() for cell in line.strip("|").split("|")]
        for line in PAGE.partition("| Action |")[1:][1].partition("\n\n")[0].splitlines()
    ]
    return {row[0]: dict(zip(WHO, (cell == "yes" for cell in row[1:]), strict=True)) for row in rows[2:]}


WHO = ("operator", "viewer", "Prometheus", "owner", "anybody")


class Trials:
    """What the rows of the table are about, for a node that its owner has registered (`row`)."""

    def __init__(
        self, gateway: Gateway, people: dict[str, Visitor], mails: MailServer, row: dict[str, str]
    ) -> None:
        self._gateway = gateway
        self._people = people
        self._mails = mails
        self._url = row["url"]
        self._name = row["node"]
        self._mine = f"/mine/{row['id']}"
        self._record = f"/api/v1/nodes/{self._name}"

    def by_row(self) -> dict[str, Callable[[Visitor], Awaitable[bool]]]:
        bans = "/api/v1/registrations/bans"
        return {
            "Check readiness": lambda visitor: visitor.api("GET", "/readyz"),
            "Read metrics": lambda visitor: visitor.api("GET", "/metrics"),
            "See nodes, events and alerts": lambda visitor: visitor.shown("/ui/nodes", self._name),
            "Change nodes": self._change,
            "See API keys and usage": lambda visitor: visitor.shown("/ui/keys", "Calls this month"),
            "Change API keys": self._add_key,
            "See owners' e-mail addresses": self._see_owners,
            "Approve and ban owners": lambda visitor: visitor.api("POST", bans, {"subject": "@else.example"}),
            "Pause and resume the owner's node": self._pause,
            "Undo an operator's drain": self._resume,
            "Undo an operator's removal": self._bring_back,
        }

    async def _intent(self) -> str | None:
        return (await self._gateway.nodes()).get(self._name, {}).get("intent")

    async def _intend(self, visitor: Visitor, wanted: str, action: str) -> bool:
        """Through the API or the owner's page, whichever is accessible; it takes effect at the next reconciliation."""
        before = await self._intent()
        done = await visitor.api("PATCH", self._record, {"intent": wanted}) or await visitor.send(
            f"{self._mine}/{action}"
        )

        async def is_so() -> bool:
            return await self._intent() == (wanted if done else before)

        await until(is_so, what=f"the node's intent is {wanted if done else before}")
        return done

    async def _change(self, visitor: Visitor) -> bool:
        offered = await visitor.shown(f"/ui/nodes/{self._name}", '"Change"')
        assert await visitor.api("PATCH", self._record, {"weight": 100}) == offered
        return offered

    async def _add_key(self, visitor: Visitor) -> bool:
        offered = await visitor.shown("/ui/keys", "Add a key")
        assert await visitor.api("POST", "/api/v1/keys", {"name": "acme"}) == offered
        return offered

    async def _see_owners(self, visitor: Visitor) -> bool:
        shown = await visitor.shown("/ui/registrations", OWNER)
        assert await visitor.shown("/api/v1/registrations", OWNER) == shown
        return shown

    async def _pause(self, visitor: Visitor) -> bool:
        paused = await self._intend(visitor, "drain", "pause")
        return await self._intend(visitor, "serve", "resume") and paused

    async def _resume(self, visitor: Visitor) -> bool:
        await self._people["owner"].send(
            f"{self._mine}/pause"
        )  # that it was the owner's wish, too, changes nothing
        await self._gateway.intend(self._name, "drain")
        resumed = await self._intend(visitor, "serve", "resume")
        await self._gateway.intend(self._name, "serve")
        return resumed

    async def _bring_back(self, visitor: Visitor) -> bool:
        async def gone() -> bool:
            return await self._intent() is None

        if not await gone():
            await self._gateway.api("DELETE", self._record)
            await self._mails.mail(OWNER, "has left the fleet")
            await until(gone, what="the node is gone")
        emails = {self._people["owner"]: OWNER, self._people["anybody"]: "else@example.net"}
        if visitor in emails:
            await visitor.register(self._url, emails[visitor], self._mails)
        waiting = (await self._gateway.api("GET", "/api/v1/registrations?state=waiting"))["registrations"]
        assert waiting, "who registered it again has to wait"
        if await visitor.api("POST", f"/api/v1/registrations/{waiting[0]['id']}/approve"):
            await until(self._gateway.nodes, what="a reconciliation lists the approved node")
        return bool(await self._gateway.nodes())


async def test_everybody_may_do_what_the_manual_says_and_nothing_else() -> None:
    portal = f"127.0.0.1:{free_port()}"
    with MailServer() as mails:
        toml = TOML + portal_toml(mails.port, portal, more="probation = 0.0")
        async with quick_lab() as lab, Gateway(toml=toml) as gateway:
            [node] = await lab.start(1)
            assert (
                await gateway.cli("password", "set", "--role", "viewer", stdin=f"{VIEWER_PASSWORD}\n")
            ).code == 0
            tokens = {
                "operator": (await gateway.cli("token")).out.strip(),
                "Prometheus": (await gateway.cli("token", "--metrics")).out.strip(),
            }
            people = {
                who: Visitor(f"http://{gateway.admin}", f"http://{portal}", tokens.get(who, ""))
                for who in WHO
            }
            await people["operator"].log_in(tokens["operator"])
            await people["viewer"].log_in(VIEWER_PASSWORD)
            await people["owner"].register(node.url, OWNER, mails)
            try:
                [row] = (await gateway.api("GET", "/api/v1/registrations"))["registrations"]
                await gateway.until_serving(row["node"])
                trials = Trials(gateway, people, mails, row).by_row()
                said = table()
                assert list(trials) == list(said)
                found = {
                    what: {who: await tried(people[who]) for who in reversed(WHO)}
                    for what, tried in trials.items()
                }
                assert found == said
            finally:
                for visitor in people.values():
                    await visitor.close()
