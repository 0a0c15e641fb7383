"""Registers services in Consul for nodegate's nodes, and publishes their health states as TTL checks.

Each sync compares the services on the local Consul agent with the desired ones, and writes the difference.

A node's service stays on the agent where it was first registered. That agent's gateway updates the service, whichever
gateway has changed the node. If an agent stays unreachable, another gateway takes over its services.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

from nodegate.base.net.addresses import has_final_slash
from nodegate.errors import Conflict, Malformed, NodegateError, NotFound, Refused
from nodegate.kinds import adapters
from nodegate.model import Instant, Intent, Node, NodeHealth, Snapshot, Source
from nodegate.nodes.registry.consul.nodes import RECORD_META_KEY
from nodegate.nodes.registry.consul.registry import ConsulRegistry
from nodegate.nodes.registry.consul.services import (
    ALIAS_META_KEY,
    DIGEST_META_KEY,
    HEALTH_CHECK_PREFIX,
    alias_definitions,
    definition,
    health_check,
    health_status,
    service_id,
)
from nodegate.settings.registry import RegistrySettings
from nodegate.settings.sections import Settings
from nodegate.store.consul.client import ConsulClient, quote_segment
from nodegate.store.consul.keys import KeyValues

log = logging.getLogger("nodegate.registry")

SYNC_INTERVAL = 10.0
"""Seconds between two checks of the services on the local Consul agent while nothing changes. A service that the agent
has lost is registered again within this time."""
RETRY_INTERVAL = 2.0
"""Seconds until the services on the local Consul agent are synchronised again, after a failure or after this gateway
has taken over another agent's services."""
FABIO_POLL_INTERVAL = 30.0
"""Seconds between reads of Fabio's settings in Consul's key-value store. They rarely change."""
MIN_SYNC_INTERVAL = 0.05
MAX_CONCURRENT_WRITES = 8


def sync_interval(settings: RegistrySettings, *, soon: bool) -> float:
    """Seconds until the services on the local Consul agent are synchronised again, unless a change comes first. Pass
    `soon` if work is left over. If health is published, the interval is at most a third of the checks' TTL."""
    interval: float = SYNC_INTERVAL
    if settings.publish_verdict:
        interval = min(interval, settings.verdict_ttl / 3)
    if soon:
        interval = min(interval, RETRY_INTERVAL)
    return interval


class Publisher:
    """Keeps the services on the local Consul agent in line with the registry's nodes and their health.

    Its attributes:
    - `gateway` is this gateway's name, if the gateway is itself a Consul service. It is then also registered under the
      names that routing tags request with `register=NAME`.
    - `leads(task)` returns True if this gateway is the one elected to perform `task`.
    - `faults` are the errors of the last synchronisation.
    """

    def __init__(
        self,
        registry: ConsulRegistry,
        settings: Settings,
        snapshot: Callable[[], Snapshot],
    ) -> None:
        self._registry = registry
        self._client: ConsulClient = registry.client
        self._settings = settings
        self._snapshot = snapshot
        self._changed = asyncio.Event()
        self._published: dict[str, tuple[str, str, float]] = {}
        self.faults: tuple[str, ...] = ()
        self._statuses: dict[str, str] = {}
        self._slashes: dict[str, bool] = {}
        self._lost: dict[str, Instant] = {}
        self._retry_soon = False
        # When Fabio's keys were last read, and the resulting warnings.
        self._fabio: tuple[float, list[str]] = (float("-inf"), [])
        self.gateway: str | None = None
        self.leads: Callable[[str], bool] = lambda task: True
        registry.on_write = self.wake
        registry.extra_errors = lambda: self.faults

    def wake(self, *_: object) -> None:
        """Synchronise the services in Consul soon, because a node or its health has changed."""
        self._changed.set()

    def published(self, snapshot: Snapshot) -> None:
        """Take note of a new `snapshot` of the gateway's state. Update Consul soon if a node's health status has
        changed, or the path at which the node responds (with or without a trailing slash)."""
        if (slashes := _final_slashes(snapshot)) != self._slashes:
            self._slashes = slashes
            self.wake()
        if not self._settings.registry.publish_verdict:
            return
        statuses = {name: health.status.value for name, health in snapshot.health.nodes.items()}
        if statuses != self._statuses:
            self._statuses = statuses
            self.wake()

    async def run(self) -> None:
        while True:
            self._changed.clear()
            try:
                self._log_errors(await self.sync())
                soon = self._retry_soon
            except NodegateError as error:
                self._log_errors((f"cannot update services and health checks in Consul: {error}",))
                soon = True
            try:
                async with asyncio.timeout(sync_interval(self._settings.registry, soon=soon)):
                    await self._changed.wait()
            except TimeoutError:
                continue
            await asyncio.sleep(MIN_SYNC_INTERVAL)

    async def sync(self) -> tuple[str, ...]:
        """Bring the services and checks on the local Consul agent up to date, and return the error messages. Raises
        Unavailable if the agent is unreachable."""
        await self._registry.fetch_agent_name()
        if not self._registry.current:
            return ()  # Consul was not read yet, so nothing may be deregistered
        present = await self._present()
        aliases, errors = alias_definitions(self._registry.registers, self._settings, self.gateway)
        wanted = self._wanted(present) | aliases
        jobs = [
            *(
                self._register(document)
                for document in wanted.values()
                if not _is_registered(document, present)
            ),
            *(
                self._deregister(name)
                for name, one in present.items()
                if self._is_own(one) and name not in wanted
            ),
        ]
        adopted = self._adoptable()
        errors += await _run_all([*jobs, *map(self._registry.adopt, adopted)])
        self._retry_soon = bool(adopted)
        if self._settings.registry.publish_verdict:
            errors += await _run_all(self._health_updates(present.keys() | wanted.keys()))
        if self._settings.fabio.enabled:
            now = self._registry.clock.now()
            if now - self._fabio[0] >= FABIO_POLL_INTERVAL:
                self._fabio = (now, await ignored_key_warnings(self._client))
            errors += self._fabio[1]
        return tuple(errors)

    async def leave(self) -> None:
        """Clean up in Consul before the gateway stops. Deregister the TTL checks with the nodes' health, which would
        turn critical without updates, and the extra service names (`register=NAME`) of this gateway."""
        names = list(self._published)
        self._published = {}
        aliases, _ = alias_definitions(self._registry.registers, self._settings, self.gateway)
        for fault in await _run_all(
            [*map(self._remove_health_check, names), *map(self._deregister, aliases)]
        ):
            log.warning("%s", fault)

    def _log_errors(self, faults: tuple[str, ...]) -> None:
        for fault in faults:
            if fault not in self.faults:
                log.warning("%s", fault)
        self.faults = faults

    async def _present(self) -> dict[str, Mapping[str, Any]]:
        found = (await self._client.get("/v1/agent/services", local=True)).value
        if not isinstance(found, dict):
            raise Malformed("the Consul agent's service list is not an object")
        return found

    def _wanted(self, present: Mapping[str, Mapping[str, Any]]) -> dict[str, dict[str, Any]]:
        return {
            service_id(one.node): self._definition(one.node, present)
            for one in self._registry.stored.values()
            if one.agent == self._registry.agent
            and one.node.source is Source.REGISTRY
            and one.node.intent is not Intent.REMOVE
            # Skip a node that needs an API key: other users of Consul's catalogue could not call it.
            and one.node.key is None
        }

    def _definition(self, node: Node, present: Mapping[str, Mapping[str, Any]]) -> dict[str, Any]:
        """Build the Consul service definition for `node`. Its HTTP check has a trailing slash only if the node responds
        with one. `present` are the services that the local agent has now, by id."""
        define = partial(
            definition, node, adapters().get(node.kind), self._settings.registry, self._settings.probe
        )
        if not has_final_slash(node.url):
            return define()
        # After a restart, it is not yet known whether the node needs its trailing slash. Until a probe shows that, keep
        # the form that is already registered in Consul.
        was_dropped = _is_registered(define(keeps_slash=False), present)
        return define(keeps_slash=self._slashes.get(node.id, not was_dropped))

    def _is_own(self, service: Mapping[str, Any]) -> bool:
        """True if nodegate has registered this Consul service, either for a stored node or as an extra name of this
        gateway."""
        meta = _meta(service)
        return RECORD_META_KEY in meta or (
            self.gateway is not None and meta.get(ALIAS_META_KEY) == self.gateway
        )

    def _adoptable(self) -> list[Node]:
        """The nodes whose Consul services this gateway must move to its own Consul agent: those that are assigned to no
        agent, or to one that has been unreachable for `registry.take_over_after`."""
        now = self._registry.clock.now()
        timeout = self._settings.registry.take_over_after
        self._lost = {agent: self._lost.get(agent, now) for agent in self._registry.lost_agents()}
        expired = {agent for agent, since in self._lost.items() if now - since >= timeout}
        return [
            one.node
            for one in self._registry.stored.values()
            if one.node.source is Source.REGISTRY
            and (not one.agent or (one.agent in expired and self.leads(f"service/{one.node.id}")))
        ]

    async def _register(self, document: Mapping[str, Any]) -> None:
        # Registering a service removes its TTL check, so forget that the check was published.
        self._published.pop(document["ID"], None)
        try:
            await self._client.put(
                "/v1/agent/service/register", document, params={"replace-existing-checks": "true"}, local=True
            )
        except Refused as error:
            if ALIAS_META_KEY not in document["Meta"]:
                raise
            name = document["Name"]
            rule = f'service "{name}" {{ policy = "write" }}'
            raise Refused(f"register={name} is not possible: {error}. Here that is {rule}") from error

    async def _deregister(self, name: str) -> None:
        self._published.pop(name, None)
        await self._client.put(f"/v1/agent/service/deregister/{quote_segment(name)}", local=True)

    def _health_updates(self, services: Iterable[str]) -> list[Any]:
        """The updates to send: health states that have changed, or whose TTL would expire soon."""
        snapshot = self._snapshot()
        now = asyncio.get_running_loop().time()
        jobs = []
        for name, node in self._nodes(services, snapshot):
            health = snapshot.health.nodes.get(node.id)
            status, output = health_status(health)
            published = self._published.get(name)
            refresh_interval = self._settings.registry.verdict_ttl / 3
            if (
                published is None
                or published[:2] != (status, output)
                or now - published[2] > refresh_interval
            ):
                jobs.append(self._publish_health(name, health, new=published is None))
                self._published[name] = (status, output, now)
        return jobs

    def _nodes(self, services: Iterable[str], snapshot: Snapshot) -> Iterable[tuple[str, Node]]:
        if snapshot.inventory is None:
            return
        local = set(services)
        own = {service_id(node): node for node in snapshot.inventory.nodes if node.source is Source.REGISTRY}
        for name in sorted(local & own.keys()):
            yield name, own[name]
        others = self._registry.external_services()
        for node in snapshot.inventory.nodes:
            if node.source is Source.SERVICE and others.get(node.id) in local:
                yield others[node.id], node

    async def _publish_health(self, name: str, health: NodeHealth | None, *, new: bool) -> None:
        status, output = health_status(health)
        update = f"/v1/agent/check/update/{quote_segment(HEALTH_CHECK_PREFIX + name)}"
        try:
            if new:
                check = health_check(name, health, self._settings.registry)
                await self._client.put("/v1/agent/check/register", check, local=True)
            await self._client.put(update, {"Status": status, "Output": output}, local=True)
        except NodegateError:
            self._published.pop(name, None)  # the agent does not know the check (any more): register it again
            raise

    async def _remove_health_check(self, name: str) -> None:
        await self._client.put(
            f"/v1/agent/check/deregister/{quote_segment(HEALTH_CHECK_PREFIX + name)}", local=True
        )


def _final_slashes(snapshot: Snapshot) -> dict[str, bool]:
    """Map node ids to whether the node has responded at its URL with the trailing slash (True) or without it (False).
    Nodes whose URL has no such slash, or that have never responded, are left out."""
    return {
        node.id: seen.last_reading.final_slash
        for node in (snapshot.inventory.nodes if snapshot.inventory else ())
        if has_final_slash(node.url) and (seen := snapshot.observations.get(node.id)) and seen.last_reading
    }


def _is_registered(document: Mapping[str, Any], present: Mapping[str, Mapping[str, Any]]) -> bool:
    digest: str = document["Meta"][DIGEST_META_KEY]
    return _meta(present.get(document["ID"], {})).get(DIGEST_META_KEY) == digest


def _meta(service: Mapping[str, Any]) -> Mapping[str, str]:
    return service.get("Meta") or {}


async def _run_all(jobs: Iterable[Any]) -> list[str]:
    """Run the jobs with limited concurrency; return a message for each failure."""
    semaphore = asyncio.Semaphore(MAX_CONCURRENT_WRITES)

    async def one(job: Any) -> str | None:
        async with semaphore:
            try:
                await job
            except (NotFound, Conflict):
                return None
            except NodegateError as error:
                return f"Consul's agent rejected a service or health check: {error}"
        return None

    return sorted({fault for fault in await asyncio.gather(*map(one, jobs)) if fault is not None})


# Finds Fabio's settings in Consul's keys that have no effect in nodegate, and reports them.

COMMANDS_KEY = "fabio/config"
"""Fabio reads route commands from this key and all below it (`registry.consul.kvpath`)."""
NO_ROUTE_KEY = "fabio/noroute.html"
"""The page for requests without a route (`registry.consul.noroutehtmlpath`)."""


async def ignored_key_warnings(client: ConsulClient) -> list[str]:
    """A warning per ineffective Fabio key; none if the token cannot read them. Raises as `KeyValues` does."""
    try:
        entries = (await KeyValues(client).below("fabio/", stale=True)).entries
    except Refused:
        return []
    warnings = []
    for key, entry in sorted(entries.items()):
        if key == COMMANDS_KEY or key.startswith(f"{COMMANDS_KEY}/"):
            lines = (line.strip() for line in entry.value.decode("utf-8", "replace").splitlines())
            if count := sum(bool(line) and not line.startswith(("#", "//")) for line in lines):
                commands = "route command" if count == 1 else "route commands"
                warnings.append(
                    f"Consul's key {key} has {count} {commands} for Fabio, which "
                    "nodegate does not apply: write them as tags of the services, or as pools with hosts and paths"
                )
        elif key == NO_ROUTE_KEY and entry.value.strip():
            warnings.append(
                f"Consul's key {key} has a page for requests without a route, which nodegate does not show: "
                "it responds with fabio.no_route_status and no body"
            )
    return warnings
