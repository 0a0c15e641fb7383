"""A registration page with its surroundings in memory, and a browser without scripts that uses it."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from email.message import EmailMessage
from pathlib import Path

import httpx

from nodegate.components import GatewayContext
from nodegate.errors import NodegateError
from nodegate.lab.server import NodeServer
from nodegate.model import FleetHealth, Instant, NodeHealth, Snapshot, Status
from nodegate.model.suspensions import Suspension
from nodegate.settings.mail import MailSettings
from nodegate.settings.sections import Settings
from nodegate.web.portal.parts import PortalParts
from nodegate.web.portal.queries import save
from nodegate.web.portal.records import Registration, State
from nodegate.web.portal.service import PortalService
from support.daemon.daemon_double import T0, DaemonDouble, MemoryRegistry, SetClock

OWNER = "owner@example.org"
BASE = "http://portal.example:9790"


@dataclass
class Rig:
    """A portal and its surroundings. `failure` is what the mail server says to every mail."""

    directory: Path
    portal: dict[str, object] = field(default_factory=dict)
    pools: dict[str, object] = field(default_factory=lambda: {"main": {"kind": "iri"}})
    registry: MemoryRegistry = field(default_factory=MemoryRegistry)
    clock: SetClock = field(default_factory=SetClock)
    mails: list[EmailMessage] = field(default_factory=list)
    failure: NodegateError | None = None
    names: dict[str, tuple[str, ...]] = field(default_factory=dict)
    statuses: dict[str, Status] = field(default_factory=dict)
    reasons: tuple[str, ...] = ("it is ill",)
    asked: list[str] = field(default_factory=list)
    suspensions: Mapping[str, Suspension] = field(default_factory=dict)
    service: PortalService = field(init=False)
    node: NodeServer = field(init=False)

    def open(self) -> None:
        table: dict[str, object] = {
            "listen": "127.0.0.1:9790",
            "public_url": BASE,
            "networks": ["127.0.0.0/8"],
            "approval": False,
            "client_checks": 100,
            "nodes_per_address": 5,
        }
        settings = Settings.model_validate(
            {
                "portal": {**table, **self.portal},
                "mail": {"server": "127.0.0.1:25", "sender": "f@fleet.example"},
                "pools": self.pools,
            }
        )
        daemon = DaemonDouble(settings, self.clock, self.registry, directory=self.directory)
        self.events, context = daemon.alerting.emitted, daemon.context()
        context.snapshot = self.snapshot
        self.context = context
        self.service = PortalService(PortalParts(context, self._send, self._look_up))

    def snapshot(self) -> Snapshot:
        verdicts = {
            node: NodeHealth(
                node_id=node, status=status, since=T0, reasons=self.reasons if status is Status.DOWN else ()
            )
            for node, status in self.statuses.items()
        }
        inventory = self.registry.inventory()
        return Snapshot(
            at=self.clock.now(),
            started_at=T0,
            suspensions=self.suspensions,
            health=FleetHealth(nodes=verdicts),
            inventory=type(inventory)(
                nodes=inventory.nodes, index=inventory.index, read_at=Instant(self.clock.now() + 1)
            ),
        )

    async def post(self) -> list[EmailMessage]:
        """Send what is due; the mails of this round."""
        before = len(self.mails)
        await self.service.outbox.deliver()
        return self.mails[before:]

    async def _send(self, message: EmailMessage, settings: MailSettings) -> None:
        if self.failure is not None:
            raise self.failure
        self.mails.append(message)

    async def _look_up(self, host: str) -> tuple[str, ...]:
        self.asked.append(host)
        if host not in self.names:
            raise OSError("no such name")
        return self.names[host]


WAITING = Registration(
    id="r1",
    email="O@example.org",
    url="http://192.0.2.1:14265",
    address="192.0.2.1",
    counted_as="192.0.2.1",
    kind="iri",
    pool="main",
    state=State.WAITING,
    created_at=T0,
    confirmed_at=T0,
)


@asynccontextmanager
async def waiting_node(context: GatewayContext) -> AsyncIterator[None]:
    """That gateway has a portal, with the registration `WAITING`."""
    portal = {"listen": "127.0.0.1:9790", "public_url": "http://p.example"}
    context.settings = Settings.model_validate(
        {"portal": portal, "mail": {"server": "127.0.0.1:25"}, "pools": {"main": {"kind": "iri"}}}
    )
    service = PortalService(PortalParts(context))
    await service.store.transact(lambda db: save(db, WAITING))
    context.registrations = service.operator
    yield
    await service.store.close()


def link_in(message: EmailMessage) -> str:
    """The path of the link in a mail."""
    found = re.search(rf"{re.escape(BASE)}(/(?:confirm|owner)/\S+)", message.get_content())
    assert found is not None, message.get_content()
    return found.group(1)


class Browser:
    """A browser without scripts: keeps cookies, and sends forms as they stand on the page it sees."""

    def __init__(self, rig: Rig, address: str = "198.51.100.1") -> None:
        transport = httpx.ASGITransport(rig.service.app, client=(address, 1))
        self.http = httpx.AsyncClient(transport=transport, base_url=BASE)
        self.page = httpx.Response(200)

    @property
    def text(self) -> str:
        return re.sub(r"\s+", " ", re.sub(r"<[^>]+>", " ", self.page.text))

    async def get(self, path: str) -> httpx.Response:
        self.page = await self.http.get(path, follow_redirects=True)
        return self.page

    async def send(self, path: str, **fields: str) -> httpx.Response:
        token = re.search(r'name="form" value="([^"]+)"', self.page.text)
        form = {"form": token.group(1) if token else "", **fields}
        self.page = await self.http.post(path, data=form, follow_redirects=True)
        return self.page

    async def register(
        self, place: str, email: str = OWNER, kind: str = "iri", **more: str
    ) -> httpx.Response:
        await self.get("/")
        return await self.send("/", email=email, place=place, kind=kind, **more)

    async def press(self, path: str) -> httpx.Response:
        """Open a link and press its button."""
        await self.get(path)
        return await self.send(path)
