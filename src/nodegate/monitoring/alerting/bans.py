"""Writes an audit log entry for each ban or unban that somebody requests.

Automatic bans and expired bans do not pass through here: `events` detects them by comparing states.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Protocol

from nodegate.base.text.formats import iso
from nodegate.haproxy.runtime.tables import Ban, client_id
from nodegate.monitoring.alerting.changes import ban_event
from nodegate.monitoring.alerting.service import Alerting
from nodegate.monitoring.telemetry.audit import audit_event, current_actor, current_reason
from nodegate.monitoring.telemetry.events import Kind
from nodegate.ports import Clock


class Bans(Protocol):
    """The methods of `nodegate.components.Firewall` that look up, add and lift bans of clients."""

    async def ban_of(self, client: str) -> Ban | None: ...
    async def ban(self, client: str, seconds: float, *, node: str | None = None) -> Ban: ...
    async def unban(self, client: str) -> bool: ...


@dataclass(frozen=True, slots=True)
class AuditedBans:
    """Wraps `inner`, and writes an audit entry for each ban and unban."""

    inner: Bans
    alerting: Alerting
    clock: Clock

    async def ban(self, client: str, seconds: float, *, node: str | None = None) -> Ban:
        previous = await self.inner.ban_of(client)
        if previous is None:
            self.alerting.claim(Kind.BANNED, f"client/{client_id(client)}")
        ban = await self.inner.ban(client, seconds, node=node)
        entry = ban_event(ban, self.clock.now(), previous=previous, reason=current_reason())
        self.alerting.emit(replace(entry, actor=current_actor()))
        return ban

    async def unban(self, client: str) -> bool:
        previous = await self.inner.ban_of(client)
        key = client_id(client)
        if previous is not None:
            self.alerting.claim(Kind.UNBANNED, f"client/{key}")
        if lifted := await self.inner.unban(client):
            text = f"{key} is no longer banned"
            old = previous and {"until": iso(previous.until)}
            self.alerting.emit(audit_event(self.clock.now(), Kind.UNBANNED, f"client/{key}", text, old=old))
        return lifted
