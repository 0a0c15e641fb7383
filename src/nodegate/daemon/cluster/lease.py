"""Leader election with a Kubernetes Lease: the holder sends alerts and runs the singleton tasks.

Live gateways can agree on a leader by themselves, but in a network partition each would elect itself. Clocks are never
compared: a lease expires when this process has seen no renewal for the lease's duration."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from nodegate.errors import Conflict, NodegateError, NotFound, Refused
from nodegate.model import Seconds
from nodegate.store.kubernetes.api import Api, connect

log = logging.getLogger("nodegate.cluster")

LEASE_DURATION = Seconds(15.0)
"""Seconds after which another gateway takes over an unrenewed lease."""
RENEW_INTERVAL = Seconds(3.0)
"""Seconds between polls of the lease; the holder renews it each time."""
LEASE_API = "coordination.k8s.io/v1"


def leases_path(namespace: str) -> str:
    return f"/apis/{LEASE_API}/namespaces/{namespace}/leases"


def micro_time(utc: datetime) -> str:
    """Format a time as Kubernetes' MicroTime, which Leases use."""
    return utc.strftime("%Y-%m-%dT%H:%M:%S.%fZ")


@dataclass(frozen=True, slots=True)
class ObservedLease:
    """One version of the Kubernetes Lease, with its holder. `at` is when this process first saw that version, on its
    monotonic clock."""

    version: str
    holder: str
    at: float


def desired_lease(
    lease: Any, seen: ObservedLease, me: str, now: float, wall: datetime
) -> dict[str, Any] | None:
    """The Lease object to write so that gateway `me` acquires or renews `lease`; None if another gateway holds it.
    `now` is on the monotonic clock, and `wall` is the timestamp to write. Pure."""
    spec = lease.get("spec") or {}
    free = not seen.holder or now - seen.at >= spec.get("leaseDurationSeconds", LEASE_DURATION)
    if seen.holder != me and not free:
        return None
    timestamp = micro_time(wall)
    spec = {**spec, "holderIdentity": me, "leaseDurationSeconds": int(LEASE_DURATION), "renewTime": timestamp}
    if seen.holder != me:
        spec |= {"acquireTime": timestamp, "leaseTransitions": spec.get("leaseTransitions", 0) + 1}
    return {**lease, "spec": spec}


class Lease:
    """This gateway's candidacy for the lease `NAMESPACE/NAME`. `kubeconfig` is empty for the default credentials."""

    def __init__(self, qualified_name: str, me: str, kubeconfig: str = "") -> None:
        self._kubeconfig = kubeconfig
        self._namespace, _, self._name = qualified_name.partition("/")
        self._me = me
        self._seen = ObservedLease("", "", 0.0)
        self.fault: str | None = None

    @property
    def holder(self) -> str:
        """The current holder; empty if unknown or expired."""
        if asyncio.get_running_loop().time() - self._seen.at < LEASE_DURATION:
            return self._seen.holder
        return ""

    async def follow(self) -> None:
        while True:
            try:
                async with connect(self._kubeconfig) as api:
                    while True:
                        with suppress(Conflict):  # another gateway won; the next poll shows it
                            await self._poll(api)
                            self.fault = None
                        await asyncio.sleep(RENEW_INTERVAL)
            except NodegateError as error:
                if self.fault is None:
                    log.warning("the lease %s: %s", self._name, error)
                self.fault = (
                    f"the lease {self._name} cannot be held: {error}; the gateways take turns without it"
                )
            await asyncio.sleep(RENEW_INTERVAL)

    async def _poll(self, api: Api) -> None:
        now = asyncio.get_running_loop().time
        leases = leases_path(self._namespace)
        try:
            lease = await api.request("GET", f"{leases}/{self._name}")
        except NotFound:
            new = {"metadata": {"name": self._name}, "spec": {}}
            mine = desired_lease(new, ObservedLease("", "", now()), self._me, now(), datetime.now(UTC))
            try:
                self._observe(await api.request("POST", leases, mine), now())
                return
            except Refused:
                # RBAC may allow only requests with this Lease's name in the path, so create it under that path.
                lease = await api.create(f"{leases}/{self._name}", LEASE_API, "Lease", {})
        self._observe(lease, now())
        if mine := desired_lease(lease, self._seen, self._me, now(), datetime.now(UTC)):
            self._observe(await api.request("PUT", f"{leases}/{self._name}", mine), now())

    def _observe(self, lease: Any, now: float) -> None:
        version = lease["metadata"]["resourceVersion"]
        holder = (lease.get("spec") or {}).get("holderIdentity")
        if version != self._seen.version:
            if holder != self._seen.holder:
                log.info("gateway %s holds the lease %s", holder, self._name)
            self._seen = ObservedLease(version, holder or "", now)
