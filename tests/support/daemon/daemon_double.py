"""A small daemon for tests of what reads and commands one: a registry in memory that keeps the contract of
the port, and snapshots that follow it. No probes and no HAProxy: verdicts and servers are what a test says.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import lru_cache
from pathlib import Path
from typing import Any

import uvicorn

from nodegate.base.documents import Document
from nodegate.base.kind_files import KindFiles, active_kind_files, cached_per_files
from nodegate.components import GatewayContext, Registrations
from nodegate.errors import Conflict, NotFound, Refused, Unavailable
from nodegate.haproxy.runtime.cache import CacheEntry, CacheStats
from nodegate.haproxy.runtime.tables import Ban, Tables, client_id, client_network
from nodegate.kinds.policies import load_policy
from nodegate.model import (
    FleetHealth,
    Instant,
    Intent,
    Inventory,
    Node,
    NodeHealth,
    Plan,
    Routing,
    Running,
    Seconds,
    Server,
    ServerState,
    ServerTraffic,
    Snapshot,
    Source,
    SourceState,
    Status,
)
from nodegate.model.access import Role, role_of
from nodegate.monitoring.alerting.facts import AlertFacts
from nodegate.monitoring.alerting.outboxes import Outboxes
from nodegate.monitoring.telemetry.events import Event, Severity
from nodegate.monitoring.telemetry.metrics import Telemetry
from nodegate.nodes.registry.consul.registry import put_one_by_one
from nodegate.policy.active import ActivePolicy, PolicyApplied
from nodegate.policy.check import require_valid
from nodegate.policy.compiler.pools import compile_policy
from nodegate.policy.difference import differences
from nodegate.policy.document import LoadedPolicy
from nodegate.policy.values import Policy
from nodegate.settings.sections import Settings
from nodegate.store.losses import loss_of
from nodegate.views.cluster import GatewaysDocument
from nodegate.views.events import AlertsDocument
from nodegate.views.models import OpenCounts, SubscriptionsView
from nodegate.web.api.app import create_app
from support import TEST_TIMEOUT, free_port, until

T0 = Instant(1_700_000_000.0)
TOKEN = "a-token-for-tests"
METRICS_TOKEN = "a-token-for-metrics"


@dataclass(frozen=True)
class Done:
    """What a command left: exit code, standard output, standard error."""

    code: int
    out: str
    err: str


Command = Callable[..., Done]


class SetClock:
    """A clock that stands where a test puts it."""

    def __init__(self) -> None:
        self.time = T0

    def now(self) -> Instant:
        return self.time

    def forward(self, seconds: float) -> None:
        self.time = Instant(self.time + seconds)


class MemoryRegistry:
    """The port's contract in memory. `lost` makes it unavailable; `rivals` run before each write, as other
    writers would, `written` after it. Of `lost_nodes` those in `foreign` cannot be written back."""

    def __init__(self) -> None:
        self.nodes: dict[str, Node] = {}
        self.index = 0
        self.lost: str | None = None
        self.lost_nodes: dict[str, Node] = {}
        self.foreign: frozenset[str] = frozenset()
        self.sources: tuple[SourceState, ...] = ()
        self.rivals: list[Callable[[], None]] = []
        self.written: Callable[[], None] = lambda: None

    async def read(self) -> Inventory:
        self._reach()
        return self.inventory()

    async def changed(self, after: int) -> int:
        await until(lambda: self.index != after)
        return self.index

    async def put(self, node: Node) -> Node:
        self._reach()
        if self.rivals:
            self.rivals.pop(0)()
        held = self.nodes.get(node.id)
        if (held.version if held else 0) != node.version:
            raise Conflict(f"{node.id!r} was changed")
        if held is not None and held.source is Source.FILE and replace(node, intent=held.intent) != held:
            raise Refused(f"{node.id!r} is declared in nodegate.toml: change it there")
        stored = self.store(node)
        self.written()
        return stored

    async def put_all(self, nodes: Sequence[Node]) -> tuple[Node, ...]:
        return await put_one_by_one(self, nodes)

    async def delete(self, node_id: str, version: int) -> None:
        self._reach()
        if self.rivals:
            self.rivals.pop(0)()
        held = self.nodes.get(node_id)
        if held is None:
            raise NotFound(f"there is no node {node_id!r}")
        if held.version != version:
            raise Conflict(f"{node_id!r} was changed")
        self.index += 1
        del self.nodes[node_id]
        self.written()

    async def confirm(self) -> tuple[str, ...]:
        gone = tuple(self.lost_nodes)
        self.lost_nodes = {}
        return gone

    async def restore(self) -> tuple[str, ...]:
        back = tuple(node_id for node_id in self.lost_nodes if node_id not in self.foreign)
        for node_id in back:
            self.store(self.lost_nodes.pop(node_id))
        return back

    def inventory(self) -> Inventory:
        known = self.nodes | self.lost_nodes
        nodes = tuple(known[node_id] for node_id in sorted(known))
        loss = loss_of(self.lost_nodes, "the registry is new")
        return Inventory(nodes=nodes, index=self.index, read_at=T0, loss=loss, sources=self.sources)

    def store(self, node: Node) -> Node:
        self.index += 1
        stored = replace(node, version=self.index)
        self.nodes[node.id] = stored
        return stored

    def _reach(self) -> None:
        if self.lost is not None:
            raise Unavailable(self.lost)


@cached_per_files
def _shipped(kind: str, _: KindFiles) -> LoadedPolicy:
    return load_policy(kind)


@lru_cache(maxsize=16)
def _version_of(policy: Policy) -> str:
    return compile_policy(policy).version


class MemoryPolicies:
    """The contract of the daemon's policies in memory. `refusal` is what HAProxy says to the next apply."""

    def __init__(self, *kinds: str) -> None:
        self.documents: dict[str, Document | None] = dict.fromkeys(kinds)
        self.faults: tuple[str, ...] = ()
        self.refusal: str | None = None
        self.own: tuple[ActivePolicy, ...] = ()

    def kinds(self) -> tuple[str, ...]:
        return tuple(self.documents)

    def in_use(self) -> tuple[ActivePolicy, ...]:
        return (
            tuple(
                ActivePolicy(
                    kind=kind,
                    pools=("main",),
                    own=False,
                    loaded=self.loaded(kind),
                    operator=document,
                    version=self.version(kind),
                )
                for kind, document in self.documents.items()
            )
            + self.own
        )

    def loaded(self, kind: str) -> LoadedPolicy:
        if kind not in self.documents:
            raise NotFound(f"no pool of the kind {kind!r} has a policy")
        own = self.documents[kind]
        return _shipped(kind, active_kind_files()) if own is None else load_policy(kind, own)

    def operator(self, kind: str) -> Document | None:
        self.loaded(kind)
        return self.documents[kind]

    def version(self, kind: str) -> str:
        return _version_of(self.loaded(kind).policy)

    async def put(self, kind: str, document: Document | None) -> PolicyApplied:
        self.loaded(kind)
        warnings = () if document is None else require_valid(load_policy(kind, document))
        if self.refusal is not None:
            raise Refused(self.refusal)
        before = self.version(kind)
        former = self.loaded(kind).policy
        self.documents[kind] = document
        changes = differences(former, self.loaded(kind).policy)
        return PolicyApplied(
            kind=kind,
            version=self.version(kind),
            before=before,
            differences=tuple(changes),
            warnings=warnings,
            reload="",
        )


class MemoryAnswers:
    """Cached answers in memory."""

    def __init__(self) -> None:
        self.all: list[CacheEntry] = []
        self.by_pool: dict[str, CacheStats] = {}
        self.purged: list[tuple[str | None, str | None]] = []

    async def stored(self) -> Sequence[CacheEntry]:
        return self.all

    async def stats(self) -> Mapping[str, CacheStats]:
        return self.by_pool

    async def purge(self, method: str | None = None, text: str | None = None) -> int:
        self.purged.append((method, text))
        kept = [each for each in self.all if method not in {None, each.method}]
        count = len(self.all) - len(kept)
        self.all = kept
        return count


class NoEvents:
    """Alerting whose event log cannot be read. `emitted` records the events that it received."""

    facts = current_facts = AlertFacts()

    def __init__(self) -> None:
        self.emitted: list[Event] = []
        self.outboxes = Outboxes(None, {}, SetClock(), keep=Seconds(0.0), queue=0)

    def emit(self, *happened: Event) -> None:
        self.emitted += happened

    def claim(self, *_: Any) -> None:
        pass

    def firing(self) -> list[Severity]:
        return []

    def waiting(self) -> dict[str, int]:
        return {}

    async def document(self) -> AlertsDocument:
        raise Unavailable("this nodegate keeps no events")

    async def recent(self, *_: Any, **__: Any) -> tuple[Event, ...]:
        raise Unavailable("this nodegate keeps no events")

    events = recent


class MemorySubscriptions:
    """What clients have open, by pool and client. `hangs` is what `status` says while the service hangs."""

    def __init__(self) -> None:
        self.clients: dict[tuple[str, str], OpenCounts] = {}
        self.hangs: str | None = None

    def view(self) -> SubscriptionsView | None:
        return None if self.hangs is None else SubscriptionsView(ok=False, text=self.hangs)

    async def by_client(self) -> Mapping[tuple[str, str], OpenCounts]:
        if self.hangs is not None:
            raise Unavailable(self.hangs)
        return self.clients


class MemoryFirewall:
    """HAProxy's counters and bans in memory. `lost` makes HAProxy unavailable."""

    def __init__(self, clock: SetClock) -> None:
        self.counts = Tables()
        self.lost: str | None = None
        self._clock = clock

    async def tables(self, *, top: int = 0, also: Collection[str] = ()) -> Tables:
        self._reach()
        return self.counts

    async def ban_of(self, client: str) -> Ban | None:
        self._reach()
        return next((ban for ban in self.counts.bans if ban.client == client_id(client)), None)

    async def refusals(self) -> Tables:
        return await self.tables()

    async def ban(self, client: str, seconds: float, *, node: str | None = None) -> Ban:
        self._reach()
        until = Instant(self._clock.now() + seconds)
        ban = Ban(client=client_network(client), until=until, automatic=False, node=node)
        others = [other for other in self.counts.bans if other.client != ban.client]
        self.counts = replace(self.counts, bans=(*others, ban))
        return ban

    async def unban(self, client: str) -> bool:
        self._reach()
        kept = tuple(ban for ban in self.counts.bans if ban.client != client_network(client))
        found = len(kept) < len(self.counts.bans)
        self.counts = replace(self.counts, bans=kept)
        return found

    def _reach(self) -> None:
        if self.lost is not None:
            raise Unavailable(self.lost)


def an_iri(node_id: str, **fields: Any) -> Node:
    """An IRI node on a documentation address."""
    return Node(**{"id": node_id, "url": "http://192.0.2.1:14265", "kind": "iri"} | fields)


def a_verdict(node_id: str, status: Status = Status.UP, **fields: Any) -> NodeHealth:
    """A verdict of ten minutes ago."""
    return NodeHealth(**{"node_id": node_id, "status": status, "since": Instant(T0 - 600)} | fields)


def running(*servers: Server, traffic: Mapping[str, ServerTraffic] | None = None) -> Running:
    """What HAProxy runs, with counters by node id."""
    by_key = {(server.backend, server.name): server for server in servers}
    counters = traffic or {}
    return Running(
        routing=Routing(config_hash="s", servers=by_key),
        pid=4711,
        uptime=7200.0,
        traffic={key: counters[key[1]] for key in by_key if key[1] in counters},
    )


@dataclass
class DaemonDouble:
    """Everything an API needs, with a snapshot that follows the registry as soon as it is woken."""

    settings: Settings = field(default_factory=Settings)
    clock: SetClock = field(default_factory=SetClock)
    registry: MemoryRegistry = field(default_factory=MemoryRegistry)
    verdicts: dict[str, NodeHealth] = field(default_factory=dict)
    servers: dict[str, Server] = field(default_factory=dict)
    traffic: dict[str, ServerTraffic] = field(default_factory=dict)
    websockets: dict[str, int] = field(default_factory=dict)
    plan: Plan = field(default_factory=Plan)
    facts: dict[str, Any] = field(default_factory=dict)
    haproxy_text: bytes | None = b"# HELP haproxy_up\nhaproxy_up 1\n"
    woken: int = 0
    asleep: bool = False
    policies: MemoryPolicies = field(default_factory=lambda: MemoryPolicies("iri"))
    directory: Path = field(default_factory=Path)
    registrations: Registrations | None = None
    gateways: GatewaysDocument = field(default_factory=lambda: GatewaysDocument(me=None))

    def __post_init__(self) -> None:
        self.lock = threading.RLock()  # for threads of tests that change what `wake` changes too
        self.registry.written = self.wake
        self.firewall = MemoryFirewall(self.clock)
        self.answers = MemoryAnswers()
        self.alerting = NoEvents()
        self.subscriptions = MemorySubscriptions()
        self.telemetry = Telemetry(clock=self.clock, version="test")
        self.snapshot = Snapshot(at=T0, started_at=Instant(T0 - 3600))
        self.refresh()

    def add(self, node: Node, verdict: NodeHealth | None = None, server: Server | None = None) -> Node:
        """Put a node straight into the registry, with its verdict and its server."""
        stored = self.registry.store(node)
        if verdict is not None:
            self.verdicts[node.id] = verdict
        if server is not None:
            self.servers[node.id] = server
        self.refresh()
        return stored

    def refresh(self) -> None:
        """Publish the current state, as a reconciliation does."""
        with self.lock:  # tests publish from threads of their own: what is known last must stay
            before = self.snapshot
            self.snapshot = replace(
                before,
                at=self.clock.now(),
                passes=before.passes + 1,
                pass_duration=Seconds(0.004),
                ready=True,
                inventory=self.registry.inventory(),
                health=FleetHealth(nodes=dict(self.verdicts)),
                running=running(*self.servers.values(), traffic=self.traffic),
                websockets=self.websockets,
                plan=self.plan,
                **self.facts,
            )
            self.telemetry.record_reconciliation(before, self.snapshot)

    def wake(self) -> None:
        """What a daemon does at once; drained nodes that carry nothing are forgotten."""
        self.woken += 1
        if self.asleep:
            return
        with self.lock:
            for node in list(self.registry.nodes.values()):
                server = self.servers.get(node.id)
                if node.intent is not Intent.SERVE and server is not None:
                    self.servers[node.id] = replace(server, state=ServerState.DRAIN)
            self.refresh()

    async def haproxy_metrics(self) -> bytes:
        if self.haproxy_text is None:
            raise Unavailable("HAProxy does not answer on its exporter socket")
        return self.haproxy_text

    def context(self) -> GatewayContext:
        return GatewayContext(
            snapshot=lambda: self.snapshot,
            registry=self.registry,
            settings=self.settings,
            role_of=lambda token: role_of(token, {Role.OPERATOR: TOKEN, Role.METRICS: METRICS_TOKEN}),
            wake=self.wake,
            telemetry=self.telemetry,
            haproxy_metrics=self.haproxy_metrics,
            clock=self.clock,
            policies=self.policies,
            firewall=self.firewall,
            answers=self.answers,
            directory=self.directory,
            alerting=self.alerting,
            gateways=lambda: self.gateways,
            registrations=self.registrations,
            subscriptions=self.subscriptions,
        )


class _PromptServer(uvicorn.Server):
    """Stops at once. Uvicorn's own polling and pause would add up to 0.2 s to each test."""

    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self.is_up = threading.Event()
        self.must_stop = threading.Event()

    async def main_loop(self) -> None:
        await self.on_tick(0)
        self.is_up.set()
        await asyncio.to_thread(self.must_stop.wait)

    async def shutdown(self, sockets: object = None) -> None:
        for server in self.servers:
            server.close()
        for connection in list(self.server_state.connections):
            connection.shutdown()
        await until(lambda: not self.server_state.connections and not self.server_state.tasks, every=0.001)


@contextmanager
def served(daemon: DaemonDouble) -> Iterator[str]:
    """The daemon's API on a real socket, in a thread; gives its URL."""
    port = free_port()
    config = uvicorn.Config(
        create_app(daemon.context()), host="127.0.0.1", port=port, log_config=None, lifespan="off", ws="none"
    )
    server = _PromptServer(config)
    thread = threading.Thread(target=server.run, daemon=True)
    thread.start()
    try:
        assert server.is_up.wait(TEST_TIMEOUT), "the API server does not start"
        yield f"http://127.0.0.1:{port}"
    finally:
        server.must_stop.set()
        thread.join(10)
