"""The audits' part of the relay."""

from __future__ import annotations

from nodegate.haproxy.contract.headers import CLIENT_NETWORK
from nodegate.relay.http.server import Request
from nodegate.relay.parts import Endpoint, RelayPart, Services
from nodegate.trust.audits.auditor import Auditor


class Part(RelayPart):
    def __init__(self, services: Services) -> None:
        super().__init__(services)
        self._auditor = Auditor(services.nodes, services.guards.members.of)

    def endpoint_for(self, request: Request) -> Endpoint | None:
        # Only HAProxy and the daemon may submit samples and state, never a client.
        is_internal = CLIENT_NETWORK not in request.headers
        return self._auditor.handle if is_internal and request.method == "PUT" else None

    async def close(self) -> None:
        await self._auditor.close()
