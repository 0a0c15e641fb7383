"""Membership in Kubernetes: each gateway holds one of a fixed set of Leases, with its metadata in an annotation.

A Lease expires when this process has seen no renewal for its duration. Clocks are compared only to recognise a
long-abandoned Lease."""

from __future__ import annotations

import asyncio
import json
import logging
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Any

from nodegate.daemon.cluster.lease import LEASE_API, leases_path, micro_time
from nodegate.daemon.cluster.members import Member, member_of, meta_of
from nodegate.daemon.cluster.membership import LEAVE_TIMEOUT, KnownGateways
from nodegate.errors import Conflict, NodegateError, NotFound, Unavailable
from nodegate.store.kubernetes.keys import KubernetesKeys
from nodegate.store.kubernetes.layout import CLUSTER_LABEL, member_leases

log = logging.getLogger("nodegate.cluster")

ANNOTATION = "nodegate/gateway"
RENEW_INTERVAL = 2.0
"""Seconds between renewals of this gateway's Lease; each also reads the others."""
LEASE_DURATION = 10
"""Seconds without a renewal after which a gateway is dead."""
ABANDONED_AFTER = 120.0
"""A Lease whose `renewTime` is this many seconds old when it is first seen counts as expired at once. The value exceeds
the allowed clock skew."""


@dataclass(frozen=True, slots=True)
class Slot:
    """One of the Kubernetes Leases that gateways hold to show that they are alive. `version` is its resourceVersion,
    and `member` its holder, or None if it is free. `expires_at` is on this process's monotonic clock."""

    version: str
    member: Member | None
    expires_at: float


def observe(lease: Any, before: Slot | None, now: float, wall: float) -> Slot:
    """Parse a Kubernetes Lease object into a `Slot`; an unreadable Lease counts as free. `before` is the previous
    result for this Lease, `now` the monotonic time, and `wall` the epoch time. Pure."""
    version = lease["metadata"]["resourceVersion"]
    if before is not None and before.version == version:
        return before
    try:
        data = json.loads(lease["metadata"]["annotations"][ANNOTATION])
        member = member_of(data["gateway"], address=data["address"], port=int(data["port"]), why=data["why"])
        age = wall - datetime.fromisoformat(lease["spec"]["renewTime"]).timestamp()
    except (KeyError, TypeError, ValueError, AttributeError):
        return Slot(version, None, now)
    if before is None and age > ABANDONED_AFTER:
        return Slot(version, member, now)
    return Slot(version, member, now + LEASE_DURATION)


def choose_slot(names: Sequence[str], slots: Mapping[str, Slot], me: str, now: float) -> str | None:
    """The name of the Lease that gateway `me` should hold: the one that it has already, or else the first free or
    expired one. None if all are taken. Pure."""
    own = (name for name, slot in slots.items() if slot.member is not None and slot.member.id == me)
    free = (name for name in names if name not in slots or slots[name].expires_at <= now)
    return next(own, None) or next(free, None)


@dataclass(eq=False, kw_only=True)
class LeaseMembership:
    """Keeps this gateway in the cluster by renewing a Kubernetes Lease, and tracks the other gateways by theirs.

    Fields:

    - `describe` returns this gateway's metadata, and `health` why it is unhealthy, or "".
    - `listed` has the gateways whose Lease is current, by name."""

    keys: KubernetesKeys
    describe: Callable[[], Member]
    health: Callable[[], str]
    gateways: KnownGateways
    listed: Mapping[str, Member] = field(default_factory=dict)
    _slots: dict[str, Slot] = field(default_factory=dict)
    _held: str | None = None
    _same_name: bool = False
    _error: str | None = None
    _leaving: bool = False

    @property
    def faults(self) -> tuple[str, ...]:
        faults = [self._error]
        if self._same_name:
            faults.append(f"two gateways are named {self.describe().id}: give each its own cluster.name")
        return tuple(filter(None, faults))

    def jobs(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        return {"gateways": self.follow}

    async def start(self) -> None:
        """Take a Lease and read the other gateways' Leases, so that HAProxy's first configuration lists its peers. A
        failure is reported as a fault, and the `follow` task tries again."""
        with suppress(NodegateError):
            await self.keys.create_secrets()
        await self.sync()

    async def follow(self) -> None:
        while True:
            await self.sync()
            await asyncio.sleep(RENEW_INTERVAL)

    async def sync(self) -> None:
        """Read all Leases and renew this gateway's. While that fails, the last known members are kept."""
        now = asyncio.get_running_loop().time
        try:
            await self._list()
            if not self._leaving:
                # If another gateway has just taken the chosen Lease, the next round chooses another.
                with suppress(Conflict, NotFound):
                    await self._renew()
        except NodegateError as error:
            self._error = f"the gateways' Leases cannot be read or renewed: {error}"
            # Extend the other gateways' Leases in memory. The outage may keep them from renewing too, so they get a
            # full Lease duration after it before they count as dead.
            for name, slot in self._slots.items():
                if slot.member is not None and slot.member.id in self.listed:
                    self._slots[name] = replace(slot, expires_at=now() + RENEW_INTERVAL + LEASE_DURATION)
            return
        self._error = None
        current = (slot.member for slot in self._slots.values() if slot.expires_at > now())
        self.listed = {member.id: member for member in current if member is not None}
        await self.gateways.update(self.listed.values())

    async def leave(self) -> None:
        """Release the Lease, so that the others need not wait until it expires."""
        self._leaving = True
        if self._held is None:
            return
        try:
            async with asyncio.timeout(LEAVE_TIMEOUT):
                await self._list()
                slot = self._slots.get(self._held)
                if slot is not None and slot.member is not None and slot.member.id == self.describe().id:
                    await self._write(self._held, slot.version, None, {"holderIdentity": None})
        except (NodegateError, TimeoutError) as error:
            log.warning("this gateway's Lease could not be released: %s", str(error) or "timed out")

    async def _list(self) -> None:
        api = await self.keys.api()
        names = member_leases(self.keys.cluster)
        selector = {"labelSelector": f"{CLUSTER_LABEL}={self.keys.cluster}"}
        document = await api.request("GET", leases_path(self.keys.namespace), params=selector)
        now = asyncio.get_running_loop().time()
        try:
            leases = {lease["metadata"]["name"]: lease for lease in document["items"]}
            self._slots = {
                name: observe(leases[name], self._slots.get(name), now, time.time())
                for name in names
                if name in leases
            }
        except (KeyError, TypeError) as error:
            raise Unavailable(f"{api.server} did not return a list of Leases") from error

    async def _renew(self) -> None:
        me = self.describe()
        names = member_leases(self.keys.cluster)
        name = choose_slot(names, self._slots, me.id, asyncio.get_running_loop().time())
        if name is None:
            raise Unavailable(f"all {len(names)} are held, which is the limit of gateways in a cluster")
        slot = self._slots.get(name)
        holder = None if slot is None else slot.member
        self._same_name = (
            name == self._held
            and holder is not None
            and holder.id == me.id
            and holder.started_at != me.started_at
        )
        if slot is None:
            labels = {CLUSTER_LABEL: self.keys.cluster}
            lease = await (await self.keys.api()).create(self._path(name), LEASE_API, "Lease", labels)
            if (slot := observe(lease, None, 0, 0)).member is not None:
                raise Conflict("another gateway has created it")
        data = {"gateway": meta_of(me), "address": me.address, "port": me.port, "why": self.health()}
        spec = {
            "holderIdentity": me.id,
            "leaseDurationSeconds": LEASE_DURATION,
            "renewTime": micro_time(datetime.now(UTC)),
        }
        await self._write(name, slot.version, json.dumps(data), spec)
        self._held = name

    async def _write(
        self, name: str, version: str, annotation: str | None, spec: Mapping[str, object]
    ) -> None:
        patch = {
            "metadata": {"resourceVersion": version, "annotations": {ANNOTATION: annotation}},
            "spec": spec,
        }
        lease = await (await self.keys.api()).patch(self._path(name), patch)
        self._slots[name] = observe(lease, None, asyncio.get_running_loop().time(), time.time())

    def _path(self, name: str) -> str:
        return f"{leases_path(self.keys.namespace)}/{name}"
