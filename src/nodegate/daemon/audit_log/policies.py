"""Records every change of a policy."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field

from nodegate.base.documents import Document
from nodegate.monitoring.alerting.service import Alerting
from nodegate.monitoring.telemetry.audit import audit_event
from nodegate.monitoring.telemetry.events import Kind
from nodegate.policy.active import ActivePolicy, Policies, PolicyApplied
from nodegate.ports import Clock

MAX_LISTED_DIFFERENCES = 50


@dataclass(eq=False)
class AuditedPolicies(Policies):
    """This gateway's policies, with an audit entry for each change. Entries list the differences, not the documents,
    because documents hold hashes of API keys."""

    inner: Policies
    alerting: Alerting
    clock: Clock
    _lock: asyncio.Lock = field(default_factory=asyncio.Lock)

    @property
    def faults(self) -> Sequence[str]:
        return self.inner.faults

    def in_use(self) -> Sequence[ActivePolicy]:
        return self.inner.in_use()

    async def put(self, kind: str, document: Document | None) -> PolicyApplied:
        async with self._lock:
            before = self.operator(kind)
            subject = f"policy/{kind}"
            self.alerting.claim(Kind.POLICY_APPLIED, subject)
            applied = await self.inner.put(kind, document)
        if (before and before.text) != (document and document.text):
            entry = audit_event(
                self.clock.now(),
                Kind.POLICY_APPLIED,
                subject,
                f"version {applied.version} of the policy of {kind} is active",
                version=applied.version,
                before=applied.before,
                old=_value(applied.before, before),
                new=_value(applied.version, document),
                differences=[
                    f"{each.place}: {each.text}" for each in applied.differences[:MAX_LISTED_DIFFERENCES]
                ],
            )
            self.alerting.emit(entry)
        return applied


def _value(version: str, document: Document | None) -> dict[str, str]:
    return {"version": version, "source": "shipped" if document is None else document.file}
