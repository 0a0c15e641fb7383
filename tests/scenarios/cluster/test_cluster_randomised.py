"""Three gateways on Consul and on Kubernetes, under concurrent commands and faults of the gateways and of the store.

Each round injects one fault while operators send commands to random gateways, repairs it, and compares all gateways with the
acknowledged changes. Clients without a valid key call all gateways throughout. For a longer run, set CLUSTER_ROUNDS; for another
order of faults, pass `--randomly-seed`. `pytest -s` shows the counts."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import random
import shutil
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from nodegate.views.cluster import WARNING_HEADER
from support import TEST_TIMEOUT, running, until, until_sync
from support.cluster.consul import ConsulAgent, ConsulError, Ports
from support.cluster.kubernetes import ApiServer, KubernetesCluster
from support.cluster.machines import HostGateway, HostLab
from support.gateway import UNPROBED
from support.hosts.netlab import Host, Net, network

GATEWAY_FAULTS = ("partition", "kill", "empty restart", "empty restart in a partition")
STORE_FAULTS = ("store killed", "store wiped", "store restored")
CIRCUMSTANCES = ("gateways running", "gateways stopped", "a new gateway")
"""What the gateways do during a fault of the store. While they are stopped, one of them also loses its state."""
FAULTS = (
    *((fault, "") for fault in GATEWAY_FAULTS),
    *itertools.product(STORE_FAULTS, CIRCUMSTANCES),
)
DEFAULT_FAULTS = (
    *((fault, "") for fault in GATEWAY_FAULTS),
    ("store wiped", "gateways stopped"),
    ("store restored", "a new gateway"),
)
"""The faults without CLUSTER_ROUNDS. Wiping Consul and restoring etcd include a kill."""
ROUNDS = int(os.environ.get("CLUSTER_ROUNDS", "0"))
pytestmark = [
    pytest.mark.scenario,
    pytest.mark.system,
    pytest.mark.timeout(150 * ((ROUNDS or len(DEFAULT_FAULTS)) + 1)),
]

COMMANDS_PER_ROUND = 6
"""Commands of each operator."""
CLIENT = "198.51.100.7"
POLICY = 'kind = "iri"\n# {}\n[client]\nkey_required = true\n'
SETTINGS = """{registry}timeout = 2.0
[cluster]
name = "g{number}"
address = "{address}"
peers = "{address}:14268"
[pools.main]
kind = "iri"
"""
ABSENT = None

Command = tuple[object, str, str, object]
"""The value that a command sets, and its method, path and body."""


@dataclass
class Register:
    """One value with one operator. `command` gives the nth change, and `read` finds the value in the document at `path`.
    `allowed` has the last acknowledged value, and those of later commands whose outcome is unknown."""

    name: str
    command: Callable[[int], Command]
    path: str
    read: Callable[[Any], object]
    allowed: set[object] = field(default_factory=set)
    numbers: Iterator[int] = field(default_factory=lambda: itertools.count(1))


def registers(spare_url: str) -> list[Register]:
    """Two of them are fields of one node, so that their operators compete for its record."""

    def of_node(node: str, name: str) -> Callable[[Any], object]:
        return lambda found: next((row[name] for row in found["nodes"] if row["id"] == node), ABSENT)

    def intent(n: int) -> Command:
        value = ("serve", "drain")[n % 2]
        return value, "PATCH", "nodes/n1?wait=0", {"intent": value}

    def spare(n: int) -> Command:
        if n % 2:
            return "iri", "POST", "nodes?wait=0", {"id": "spare", "url": spare_url, "kind": "iri"}
        return ABSENT, "DELETE", "nodes/spare?now=true&wait=0", None

    def ban(n: int) -> Command:
        if n % 2:
            return True, "POST", "bans", {"client": CLIENT, "seconds": 3600 + 10 * n}
        return False, "DELETE", f"bans/{CLIENT}", None

    return [
        Register("intent", intent, "nodes", of_node("n1", "intent")),
        Register(
            "weight",
            lambda n: (n % 250 + 1, "PATCH", "nodes/n1?wait=0", {"weight": n % 250 + 1}),
            "nodes",
            of_node("n1", "weight"),
        ),
        Register("node", spare, "nodes", of_node("spare", "kind")),
        Register("ban", ban, "bans", lambda found: any(row["client"] == CLIENT for row in found["bans"])),
        Register(
            "policy",
            lambda n: (POLICY.format(n), "PUT", "policies/iri", {"toml": POLICY.format(n)}),
            "policies/iri",
            lambda found: found["toml"],
        ),
        Register(
            "API key",
            lambda n: (n, "PATCH", "keys/valid", {"calls_per_day": n}),
            "keys/valid",
            lambda found: found["calls_per_day"],
        ),
    ]


class ConsulStore:
    """Faults of three Consul servers. All methods block until Consul works again."""

    def __init__(self, agents: list[ConsulAgent]) -> None:
        self._agents = agents

    def start(self) -> None:
        for agent in self._agents:
            agent.launch()
        self._until_ready()

    def snapshot(self) -> bytes:
        return until_sync(self._try_snapshot, what="Consul takes a snapshot")

    def kill(self, *, wipe: bool) -> None:
        for agent in self._agents:
            agent.kill()
        for agent in self._agents if wipe else ():
            shutil.rmtree(agent.home / "data")
        self.start()

    def restore(self, snapshot: bytes) -> None:
        def is_restored() -> bool:
            with suppress(ConsulError):  # it has no leader
                self._agents[0].restore(snapshot)
                return True
            return False

        until_sync(is_restored, what="Consul restores the snapshot")
        self._until_ready()

    def _try_snapshot(self) -> bytes:
        with suppress(ConsulError):
            return self._agents[0].snapshot()
        return b""

    def _until_ready(self) -> None:
        until_sync(lambda: all(agent.ready() for agent in self._agents), what="Consul has a leader")


class KubernetesStore:
    """The same for the API server. Every second restore bumps etcd's revision."""

    def __init__(self, cluster: KubernetesCluster) -> None:
        self._cluster = cluster
        self._bumps = itertools.cycle((True, False))
        self.snapshot = cluster.server.snapshot

    def kill(self, *, wipe: bool) -> None:
        if wipe:
            self._cluster.wipe()
        else:
            self._cluster.server.kill()
            self._cluster.server.start()

    def restore(self, snapshot: Path) -> None:
        self._cluster.server.restore(snapshot, bump_revision=next(self._bumps))


@dataclass
class Bed:
    """`cut` separates a host from the other gateways and from the registry's quorum."""

    net: Net
    gateways: list[HostGateway]
    cut: Callable[[Host], None]
    store: ConsulStore | KubernetesStore
    session: aiohttp.ClientSession
    counts: Counter[str] = field(default_factory=Counter)

    async def call(
        self, gateway: HostGateway, method: str, path: str, body: object = None
    ) -> tuple[int, Any]:
        """The status and the document. The status is 0 without a response, and for a change with a warning."""
        try:
            headers = {"Authorization": f"Bearer {(gateway.state / 'token').read_text().strip()}"}
            url = f"http://{gateway.admin}/api/v1/{path}"
            async with self.session.request(method, url, json=body, headers=headers) as response:
                document = json.loads(await response.read() or "null")
                return 0 if WARNING_HEADER in response.headers else response.status, document
        except (OSError, aiohttp.ClientError, TimeoutError):
            return 0, None

    async def change(self, register: Register, gateway: HostGateway) -> bool:
        """Send the register's next command; True if it is acknowledged."""
        value, *request = register.command(next(register.numbers))
        status, _ = await self.call(gateway, *request)
        if 200 <= status < 300:
            register.allowed = {value}
        elif not 400 <= status < 500:
            register.allowed.add(value)
        self.counts[{2: "acknowledged", 4: "refused"}.get(status // 100, "failed or warned")] += 1
        return 200 <= status < 300

    async def values(self, register: Register) -> set[object]:
        results = await asyncio.gather(*(self.call(each, "GET", register.path) for each in self.gateways))
        return {register.read(found) if status == 200 else f"status {status}" for status, found in results}

    async def agree(self, register: Register, *, may_be_lost: bool = False) -> None:
        """Wait until all gateways have the same allowed value. If it `may_be_lost`, another one is only counted."""
        found: set[object] = set()

        async def holds() -> bool:
            nonlocal found
            found = await self.values(register)
            return len(found) == 1 and found <= register.allowed

        try:
            await until(holds, every=0.05)
        except AssertionError:
            if not may_be_lost or len(found) > 1:
                raise AssertionError(f"{register.name} is {found}, not one of {register.allowed}") from None
            self.counts["lost with an alert"] += 1

    async def alerts(self) -> list[bool]:
        """For each gateway, whether `data-lost` is firing."""
        results = await asyncio.gather(*(self.call(each, "GET", "alerts") for each in self.gateways))
        return [
            status == 200
            and any((alert["rule"], alert["state"]) == ("data-lost", "firing") for alert in found["alerts"])
            for status, found in results
        ]

    async def settle_loss(self, gateway: HostGateway) -> None:
        """Wait for the alert on all gateways, and end it on one."""

        async def is_raised() -> bool:
            return all(await self.alerts())

        async def is_ended() -> bool:
            await self.call(gateway, "POST", "registry/restore")
            return not any(await self.alerts())

        await until(is_raised, every=0.2, what="all gateways raise the alert")
        self.counts["alerts"] += 1
        await until(is_ended, every=0.5, what="the alert ends")

    async def recover(self) -> None:
        """Repair all faults, and wait until every gateway is ready and has no problem with the cluster."""
        self.net.join()

        async def is_well(gateway: HostGateway) -> bool:
            if not gateway.alive:
                await gateway.start(ready=False)
            status, found = await self.call(gateway, "GET", "gateways")
            return status == 200 and not found["faults"] and await gateway.readyz() == 200

        for gateway in self.gateways:
            await until(
                lambda each=gateway: is_well(each), within=2 * TEST_TIMEOUT, every=0.3, what="it recovers"
            )

    async def inject(self, fault: str, gateway: HostGateway) -> None:
        if "partition" in fault:
            self.cut(gateway.host)
        if fault != "partition":
            await stop(gateway, empty="empty" in fault)
            await gateway.start(ready=False)
        if fault == "empty restart in a partition":

            async def has_tried() -> bool:
                return not gateway.alive or await gateway.readyz() is not None

            await until(has_tried, every=0.2, what="the new gateway responds or exits")
        self.counts[fault] += 1

    async def inject_in_store(
        self, fault: str, circumstance: str, gateway: HostGateway, snapshot: Any
    ) -> None:
        """`gateway` is the one that loses its state, if any does. `recover` starts the stopped gateways."""
        if circumstance == "gateways stopped":
            await asyncio.gather(*(stop(each, empty=each is gateway) for each in self.gateways))
        elif circumstance == "a new gateway":
            await stop(gateway, empty=True)
        if fault == "store restored":
            await asyncio.to_thread(self.store.restore, snapshot)
        else:
            await asyncio.to_thread(self.store.kill, wipe=fault == "store wiped")
        if circumstance == "gateways stopped":
            # A new gateway can learn of the loss only from one that runs, so one with its state comes first.
            await next(each for each in self.gateways if each is not gateway).start()
        if not gateway.alive:
            await gateway.start(ready=False)
        self.counts[fault] += 1

    async def call_without_access(self, gateway: HostGateway, path: str) -> None:
        while True:
            with suppress(OSError, aiohttp.ClientError, TimeoutError):
                async with self.session.post(
                    gateway.url + path, json={"command": UNPROBED}, headers={"X-IOTA-API-Version": "1"}
                ) as response:
                    self.counts["served without access" if response.ok else "refused clients"] += 1
            await asyncio.sleep(0.1)


async def stop(gateway: HostGateway, *, empty: bool) -> None:
    await gateway.kill()
    await asyncio.to_thread(gateway.kill_haproxy)
    if empty:
        await asyncio.to_thread(shutil.rmtree, gateway.state, ignore_errors=True)


@asynccontextmanager
async def new_bed(store: str) -> AsyncIterator[Bed]:
    """Each gateway's host runs a Consul server; or a fourth host forwards to the API server."""
    with network(4, needs=("socat", "curl")) as net:
        async with AsyncExitStack() as stack:
            *hosts, outside = net.hosts
            tables: Mapping[str, str]
            faults: ConsulStore | KubernetesStore
            if store == "consul":
                ports = Ports.free()
                joins = [f"{host.address}:{ports.serf_lan}" for host in hosts]
                config = {
                    "bootstrap_expect": 3,
                    "retry_join": joins,
                    "retry_interval": "1s",
                    "performance": {"raft_multiplier": 2},
                }
                agents = [
                    ConsulAgent(
                        address=host.address,
                        ports=ports,
                        durable=True,
                        config=config,
                        prefix=("ip", "netns", "exec", host.name),
                    )
                    for host in hosts
                ]
                for agent in agents:
                    stack.callback(agent.stop)
                faults = ConsulStore(agents)
                await asyncio.to_thread(faults.start)
                tables = {agent.address: f'[registry]\nurl = "{agent.url}"\n' for agent in agents}
            else:
                server = stack.enter_context(ApiServer(host=net.address))
                cluster = server.cluster()
                faults = KubernetesStore(cluster)
                outside.spawn(
                    "socat",
                    "TCP-LISTEN:6443,fork,reuseaddr,nodelay,backlog=128",
                    f"TCP:{net.address}:{server.port},nodelay",
                )
                kubeconfig = cluster.kubeconfig_for(f"{outside.address}:6443")
                table = f'[registry]\nurl = "{cluster.url}"\nkubeconfig = "{kubeconfig}"\n'
                tables = {host.address: table for host in hosts}
            gateways = []
            for number, host in enumerate(hosts, start=1):
                toml = SETTINGS.format(registry=tables[host.address], number=number, address=host.address)
                gateways.append(await stack.enter_async_context(HostGateway(host, net.address, toml)))
                gateways[-1].waits_to_join = True
            session = aiohttp.ClientSession(
                timeout=aiohttp.ClientTimeout(total=TEST_TIMEOUT),
                connector=aiohttp.TCPConnector(force_close=True),
            )

            def cut(host: Host) -> None:
                unreachable = net.hosts if store == "kubernetes" else hosts
                net.split([host], [other for other in unreachable if other is not host])

            yield Bed(net, gateways, cut, faults, await stack.enter_async_context(session))


@dataclass
class Rounds:
    """`order` chooses what fails, and `chance` the commands' times and gateways. The first of the `snapshots` requires no
    key. `delays` has the seconds from acknowledgements until all gateways had the change."""

    bed: Bed
    values: list[Register]
    order: random.Random
    chance: random.Random
    snapshots: list[Any]
    delays: list[float] = field(default_factory=list)

    async def change_each_once(self) -> None:
        """Without a fault."""
        for register in self.values:
            await until(
                lambda each=register: self.bed.change(each, self.chance.choice(self.bed.gateways)), every=0.2
            )
            began = time.monotonic()
            await self.bed.agree(register)
            self.delays.append(time.monotonic() - began)

    async def play(self, fault: str, circumstance: str) -> None:
        bed = self.bed
        gateway = self.order.choice(bed.gateways)
        is_loss = fault in {"store wiped", "store restored"}
        # A change that only an emptied gateway and the store have seen is lost with both.
        used = [each for each in bed.gateways if not is_loss or each is not gateway]
        operators = (self._operate(register, used) for register in self.values)
        await asyncio.gather(self._disturb(fault, circumstance, gateway), *operators)
        await bed.recover()
        if is_loss:
            await bed.settle_loss(self.order.choice(bed.gateways))
        for register in self.values:
            # Two fields of one node: a change of one can overwrite the other before that is written back.
            await bed.agree(register, may_be_lost=is_loss and register.name in {"intent", "weight"})
            bed.counts["comparisons"] += 1
        self.snapshots.append(await asyncio.to_thread(bed.store.snapshot))
        await self.change_each_once()
        assert not bed.counts["served without access"], f"during or after: {fault} {circumstance}"
        assert is_loss or not any(await bed.alerts()), f"a false alert after: {fault} {circumstance}"

    async def _operate(self, register: Register, gateways: list[HostGateway]) -> None:
        for _ in range(COMMANDS_PER_ROUND):
            await asyncio.sleep(self.chance.uniform(0, 0.5))
            await self.bed.change(register, self.chance.choice(gateways))

    async def _disturb(self, fault: str, circumstance: str, gateway: HostGateway) -> None:
        await asyncio.sleep(self.chance.uniform(0, 1))
        if fault in GATEWAY_FAULTS:
            await self.bed.inject(fault, gateway)
            return
        takes_oldest = self.bed.counts["store restored"] % 2 == 0
        snapshot = self.snapshots[0] if takes_oldest else self.order.choice(self.snapshots)
        await self.bed.inject_in_store(fault, circumstance, gateway, snapshot)


@pytest.mark.parametrize("store", ["consul", "kubernetes"])
async def test_no_acknowledged_change_is_lost_and_no_gateway_serves_without_the_policy(
    store: str, tmp_path: Path, seed: int
) -> None:
    order = random.Random(seed)
    faults = [fault for _ in range(ROUNDS) for fault in order.sample(FAULTS, len(FAULTS))][:ROUNDS]
    async with new_bed(store) as bed:
        lab = HostLab(bed.net.hosts[3], 2, tmp_path, public=True)
        first = bed.gateways[0]
        await asyncio.gather(*(gateway.start(ready=False) for gateway in bed.gateways))
        await lab.ready()
        await bed.recover()
        for name, url in zip(("n1", "n2"), lab.urls, strict=True):
            await first.api("POST", "/api/v1/nodes", {"id": name, "url": url, "kind": "iri"})
        await first.api("POST", "/api/v1/keys", {"name": "valid"})
        revoked = (await first.api("POST", "/api/v1/keys", {"name": "revoked"}))["secret"]
        snapshot = await asyncio.to_thread(bed.store.snapshot)
        await first.api("DELETE", "/api/v1/keys/revoked")
        values = registers(f"http://{bed.net.hosts[3].address}:1")
        rounds = Rounds(bed, values, order, random.Random(seed), [snapshot])
        await rounds.change_each_once()
        # A gateway shows a peer's policy a moment before HAProxy enforces it, but acknowledges its own only afterwards.
        policy = next(each for each in values if each.name == "policy")
        for gateway in bed.gateways:
            await until(partial(bed.change, policy, gateway), every=0.2)
        clients = [
            bed.call_without_access(each, path) for each in bed.gateways for path in ("/", f"/{revoked}")
        ]
        async with running(*clients):
            for fault, circumstance in faults or order.sample(DEFAULT_FAULTS, len(DEFAULT_FAULTS)):
                await rounds.play(fault, circumstance)
                print(f"{store} after {fault} {circumstance}: {dict(bed.counts)}", flush=True)
        delays = sorted(rounds.delays)
        print(
            f"{len(delays)} changes reached all gateways in {delays[len(delays) // 2]:.2f} s (median), "
            f"{delays[-1]:.2f} s at most; {sum(delay > 1 for delay in delays)} took over 1 s"
        )
        assert bed.counts["refused clients"]
