"""A community's pool and a member's gateway: the ownership of nodes, a suspension and a membership."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import aiohttp
from aiohttp.test_utils import RawTestServer

from released.life import BASE_PORT, NOBODY, picked, send_form
from support import free_port, until
from support.clients.keys import outcome
from support.daemon.portal_rig import MailServer, portal_toml
from support.gateway import ROUND_ROBIN, Gateway, quick_lab
from support.nodes.volunteer import CLIENT, Volunteer

# The records name these ports. They are below those that tests are given, so a restored gateway disturbs no other test.
OWN_PORT, LIAR_PORT, MEMBER_PORT, PORTAL_PORT = range(BASE_PORT + 10, BASE_PORT + 14)

KIND = "rebased"
MEMBER = "member@example.org"
DOUBTFUL = "doubtful"
STATED = {
    "stated-own": {"ownership": "own", "address": "127.40.0.1"},
    "stated-provider": {"ownership": "provider", "tier": 2},
    "pinned": {"address": "127.40.0.1"},
}
_NODE_FIELDS = ("id", "url", "intent", "ownership", "effective_ownership", "labels", "owner", "suspended")


@dataclass
class Community:
    pool: Gateway
    member: Gateway
    mails: MailServer

    @property
    def gateways(self) -> dict[str, Gateway]:
        return {"pool": self.pool, "member": self.member}

    async def start(self) -> None:
        await asyncio.gather(self.pool.start(), self.member.start())

    async def fill(self) -> None:
        """Needs gateways on the fixed ports."""
        async with quick_lab() as lab, aiohttp.ClientSession() as session:
            own = await lab.add(KIND, port=OWN_PORT)
            await _add(self.pool, "own", own.url)
            await _add(self.member, "mine", own.url)
            liar = Volunteer("liar", KIND, own.url, session)
            async with RawTestServer(liar.handle, port=LIAR_PORT):
                await self._suspend(liar)
            await self._join()
            await self._rotate_key()
        for number, (name, fields) in enumerate(STATED.items()):
            node = {"id": name, "kind": KIND, "url": f"http://{NOBODY}{number}", **fields}
            await self.pool.api("POST", "/api/v1/nodes", node)
        await self._import_doubtful_row()

    async def _import_doubtful_row(self) -> None:
        """Its cell may mean a third party, so the node gets the label `ownership`."""
        file = self.pool.home / "nodes.csv"
        file.write_text(f"id,kind,url,ownership\n{DOUBTFUL},{KIND},http://{NOBODY}9,partner\n")
        said = await self.pool.cli("nodes", "import", str(file))
        assert said.code == 0, said

    async def _suspend(self, liar: Volunteer) -> None:
        labels = {"volunteer": "eve", "probation": "passed"}
        await _add(
            self.pool, liar.id, f"http://127.0.0.1:{LIAR_PORT}", ownership="third-party", labels=labels
        )
        height = (await self.pool.nodes())["own"]["height"] - 5
        call = {"jsonrpc": "2.0", "id": 1, "method": "iota_getCheckpoint", "params": [str(height)]}
        headers = {**CLIENT, "Content-Type": "application/json", "Cache-Control": "no-cache"}
        liar.falsify = lambda text: re.sub(r'("timestampMs":\D*)', r"\g<1>7", text)
        async with self.pool.load(bodies=(json.dumps(call).encode(),), headers=headers, expect=b"result"):
            await self.pool.until_node(liar.id, lambda row: row["suspended"], "is suspended")

    async def _join(self) -> None:
        page = f"http://127.0.0.1:{PORTAL_PORT}"
        joining = asyncio.create_task(self.member.cli("join", page, "--email", MEMBER, "--capacity", "30"))
        link = (await self.mails.mail(MEMBER, "Confirm")).link
        async with aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True)) as browser:
            await send_form(browser, link, link)
        said = await joining
        assert said.code == 0, said

    async def _rotate_key(self) -> None:
        (membership,) = (await self.member.status())["memberships"]
        said = await self.member.cli("keys", "rotate", membership["key"])
        assert said.code == 0, said

    async def exports(self) -> dict[str, str]:
        """The pool's node list, by format."""
        forms = ("json", "toml", "plain")
        return {form: (await self.pool.cli("nodes", "export", "--format", form)).out for form in forms}

    async def remembered(self) -> dict[str, Any]:
        """What both gateways know, as their APIs report it."""

        async def read_suspension() -> Any:
            return (await self.pool.api("GET", "/api/v1/nodes/liar"))["suspension"]

        suspension = await until(read_suspension, what="the suspension is read", every=0.2)
        registrations = (await self.pool.api("GET", "/api/v1/registrations"))["registrations"]
        (registration,) = registrations
        nodes = await self.pool.nodes()
        memberships = (await self.member.status())["memberships"]
        return {
            "nodes": [picked(row, *_NODE_FIELDS) for row in nodes.values()],
            "suspension": suspension,
            "registration": picked(registration, "id", "state", "email", "url", "node"),
            "capacity": nodes[registration["node"]]["provider"]["requests_per_second"],
            "memberships": [picked(row, "page", "pools", "key", "capacity") for row in memberships],
            "the member's rule for the pool's key": await self._refusal(registration["node"]),
        }

    async def _refusal(self, node: str) -> str:
        """A key is checked before the method, so a valid one is refused for that."""
        (file,) = self.pool.state.rglob(node)
        call = {"jsonrpc": "2.0", "id": 1, "method": "no_such_method", "params": []}
        async with aiohttp.ClientSession() as session:
            return await outcome(session, f"{self.member.url}/{file.read_text().strip()}", call)


async def _add(gateway: Gateway, name: str, url: str, **fields: Any) -> None:
    await gateway.api("POST", "/api/v1/nodes", {"id": name, "kind": KIND, "url": url, **fields})
    await gateway.until_serving(name)


@asynccontextmanager
async def community(*, on_fixed_ports: bool = False) -> AsyncIterator[Community]:
    """Neither gateway is started yet."""
    settings = f'{ROUND_ROBIN}kind = "{KIND}"\n'
    with MailServer() as mails:
        portal = portal_toml(mails.port, f"127.0.0.1:{PORTAL_PORT if on_fixed_ports else free_port()}")
        async with (
            Gateway(toml=settings + portal, start=False) as pool,
            Gateway(toml=settings, start=False) as member,
        ):
            if on_fixed_ports:
                member.listen = f"127.0.0.1:{MEMBER_PORT}"
                member.url = f"http://{member.listen}"
            yield Community(pool, member, mails)
