"""The portal's shared dependencies: gateway context, store, signer, pages and nodes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from email.message import EmailMessage
from functools import cached_property

from nodegate.base.files.private import read_token, renew_token
from nodegate.base.net.dialing import resolve
from nodegate.components import GatewayContext
from nodegate.monitoring.alerting.smtp import send
from nodegate.settings.mail import MailSettings
from nodegate.web.portal.check import NodeChecker, Resolve
from nodegate.web.portal.nodes import Nodes
from nodegate.web.portal.pages import Pages
from nodegate.web.portal.queries import FILE, Store
from nodegate.web.portal.tokens import MIN_KEY_CHARS, Signer


@dataclass(frozen=True)
class PortalParts:
    """The dependencies that the portal's components share. `send` submits a mail to the server, and raises like
    `alerting.smtp.send`."""

    context: GatewayContext
    send: Callable[[EmailMessage, MailSettings], Awaitable[None]] = send
    look_up: Resolve = resolve

    @cached_property
    def store(self) -> Store:
        return Store(self.context.directory / FILE)

    @cached_property
    def signer(self) -> Signer:
        """The token signer. Its key is created in the state directory on first start. Raises Unavailable if the key
        cannot be read."""
        path = self.context.directory / "portal.key"
        key = read_token(path)
        if len(key) >= MIN_KEY_CHARS:
            return Signer(key)
        return Signer(renew_token(path))

    @cached_property
    def pages(self) -> Pages:
        return Pages(self.context.settings.portal, self.signer, self.context.clock)

    @cached_property
    def nodes(self) -> Nodes:
        return Nodes(self.context.registry, self.context.settings)

    @cached_property
    def checker(self) -> NodeChecker:
        return NodeChecker(self.context, self.look_up)
