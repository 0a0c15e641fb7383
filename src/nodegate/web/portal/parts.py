"""What all parts of one portal share: the gateway, and the portal's own store, keys, pages and nodes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from email.message import EmailMessage
from functools import cached_property

from nodegate.common.settings.mail import MailSettings
from nodegate.common.systemfile.private import read_token, renew_token
from nodegate.context import GatewayContext
from nodegate.monitoring.alerting.smtp import send
from nodegate.nodes.probe.addresses import resolve
from nodegate.web.portal.check import NodeChecker, Resolve
from nodegate.web.portal.nodes import Nodes
from nodegate.web.portal.pages import Pages
from nodegate.web.portal.queries import Store
from nodegate.web.portal.tokens import SHORTEST_KEY, Signer


@dataclass(frozen=True)
class PortalParts:
    """`send` hands a mail to the server; it raises as `alerting.smtp.send`."""

    context: GatewayContext
    send: Callable[[EmailMessage, MailSettings], Awaitable[None]] = send
    look_up: Resolve = resolve

    @cached_property
    def store(self) -> Store:
        """Registrations, mails and bans."""
        return Store(self.context.directory / "portal.db")

    @cached_property
    def signer(self) -> Signer:
        """Its key is made in the state directory at the first start. Raises Unavailable when that cannot be read."""
        path = self.context.directory / "portal.key"
        key = read_token(path)
        return Signer(key if len(key) >= SHORTEST_KEY else renew_token(path))

    @cached_property
    def pages(self) -> Pages:
        return Pages(self.context.settings.portal, self.signer, self.context.clock)

    @cached_property
    def nodes(self) -> Nodes:
        return Nodes(self.context.registry, self.context.settings)

    @cached_property
    def checker(self) -> NodeChecker:
        """Checks nodes that want to join, or have moved."""
        return NodeChecker(self.context, self.look_up)
