"""Creates all parts of the portal and connects them."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from nodegate.base.net.listener import bind_listener
from nodegate.components import GatewayContext
from nodegate.web.api.listen import PUBLIC_SERVER, serve
from nodegate.web.portal.app import Portal
from nodegate.web.portal.members import Members
from nodegate.web.portal.operator import Operator
from nodegate.web.portal.outbox import MailOutbox
from nodegate.web.portal.owners import Owners
from nodegate.web.portal.parts import PortalParts
from nodegate.web.portal.registrations import Registrar
from nodegate.web.portal.watch import Watch


class PortalService:
    """All components of the registration portal: its web application, the background jobs that send mails and watch
    nodes, and the operator's actions."""

    def __init__(self, parts: PortalParts) -> None:
        """Create the components. Raises Unavailable if the signing key cannot be read."""
        self.store = parts.store
        self.outbox = MailOutbox(parts)
        self.registrar = Registrar(parts, self.outbox.wake)
        self.owners = Owners(parts, self.registrar)
        self.operator = Operator(parts, self.registrar)
        members = Members(parts, self.registrar)
        self.watch = Watch(parts, self.registrar, members)
        self.app = Portal(parts, self.registrar, self.owners, members).app()


@asynccontextmanager
async def portal_jobs(
    context: GatewayContext, address: str
) -> AsyncIterator[dict[str, Callable[[], Awaitable[None]]]]:
    """The jobs of the portal by name, for the duration of the block. Raises Conflict when its `address` is in use, Unavailable
    when its key cannot be read."""
    service = PortalService(PortalParts(context))
    context.registrations = service.operator
    try:
        with bind_listener(address, key="portal.listen", advice="choose another address") as listener:
            yield {
                "registration page": lambda: serve(service.app, listener, **PUBLIC_SERVER),
                "registrations": service.watch.run,
                "registration mails": service.outbox.run,
            }
    finally:
        await service.store.close()
