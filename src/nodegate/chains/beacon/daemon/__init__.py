"""The daemon's part of validator registrations: it replays them to nodes (`replay`), shares them with the other
gateways of a cluster (`sharing`), and notices those that the firewall refuses (`refusals`)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial

from nodegate.chains.beacon.daemon.refusals import RefusedValidators
from nodegate.chains.beacon.daemon.replay import Replay
from nodegate.chains.beacon.daemon.sharing import MAX_TOTAL_BYTES, SharedRegistrations
from nodegate.chains.beacon.registrations.store import RegistrationStore
from nodegate.components import GatewayContext
from nodegate.daemon.log_sample import LogTail
from nodegate.daemon.parts import DaemonPart, Send
from nodegate.haproxy.runtime.tables import RuleCount
from nodegate.model.validators import MAX_KUBERNETES_BYTES, NodeRegistrations
from nodegate.ports import KeyValues, system_clock


class Part(DaemonPart):
    def __init__(self, context: GatewayContext, send: Send, shared: KeyValues | None) -> None:
        super().__init__(context, send, shared)
        clock = system_clock(context.clock)
        self._store = RegistrationStore(context.directory)
        self._refused = RefusedValidators()
        self._replay = Replay(self._store, clock, context.snapshot, send)
        self.jobs["validator registrations"] = partial(self._replay.run, context.pace.sleep)
        self._sharing = None
        if shared is not None:
            max_bytes = MAX_KUBERNETES_BYTES if context.settings.registry.kubernetes else MAX_TOTAL_BYTES
            self._sharing = SharedRegistrations(self._store, shared, clock, context.snapshot, max_bytes)
            self.jobs["shared validator registrations"] = self._sharing.run

    def faults(self) -> Sequence[str]:
        return self._replay.faults + (self._sharing.faults if self._sharing else ())

    def registrations(self) -> Mapping[str, NodeRegistrations]:
        return self._replay.states

    async def review_refusals(self, counts: Sequence[RuleCount], log: LogTail | None) -> None:
        context = self.context
        refused = await self._refused.update(counts, log, context.policies.in_use(), context.clock.now())
        context.alerting.update_facts(replace(context.alerting.facts, refused_validators=refused))

    async def close(self) -> None:
        await self._store.close()
