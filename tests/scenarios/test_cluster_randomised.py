"""Three gateways under concurrent commands, partitions, kills and empty restarts, on Consul and on Kubernetes.

Each round injects one fault while operators send commands to random gateways, repairs it, and compares all gateways with the
acknowledged changes. Clients without a valid key call all gateways throughout. For a longer run, set CLUSTER_ROUNDS; to repeat
the order of faults, set CLUSTER_SEED. `pytest -s` shows the counts."""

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

from nodegate.core.views.cluster import WARNING_HEADER
from support import PATIENCE, running, until
from support.consul import ConsulAgent, Ports
from support.gateway import UNPROBED
from support.kubernetes import ApiServer
from support.machines import HostGateway, HostLab
from support.netlab import Host, Net, network

FAULTS = ("partition", "kill", "empty restart", "empty restart in a partition")
ROUNDS = int(os.environ.get("CLUSTER_ROUNDS", len(FAULTS)))
pytestmark = [pytest.mark.scenario, pytest.mark.timeout(150 * (ROUNDS + 1))]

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
        Register("weight", lambda n: (n % 250 + 1, "PATCH", "nodes/n1?wait=0", {"weight": n % 250 + 1}), "nodes", of_node("n1", "weight")),
        Register("node", spare, "nodes", of_node("spare", "kind")),
        Register("ban", ban, "bans", lambda found: any(row["client"] == CLIENT for row in found["bans"])),
        Register("policy", lambda n: (POLICY.format(n), "PUT", "policies/iri", {"toml": POLICY.format(n)}), "policies/iri", lambda found: found["toml"]),
        Register("API key", lambda n: (n, "PATCH", "keys/valid", {"calls_per_day": n}), "keys/valid", lambda found: found["calls_per_day"]),
    ]  # fmt: skip


@dataclass
class Bed:
    """`cut` separates a host from the other gateways and from the registry's quorum."""

    net: Net
    gateways: list[HostGateway]
    cut: Callable[[Host], None]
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

    async def agree(self, register: Register) -> None:
        """Wait until all gateways have the same allowed value."""
        found: set[object] = set()

        async def holds() -> bool:
            nonlocal found
            found = await self.values(register)
            return len(found) == 1 and found <= register.allowed

        try:
            await until(holds, every=0.05)
        except AssertionError:
            raise AssertionError(f"{register.name} is {found}, not one of {register.allowed}") from None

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
                lambda each=gateway: is_well(each), within=2 * PATIENCE, every=0.3, what="it recovers"
            )

    async def inject(self, fault: str, gateway: HostGateway) -> None:
        if "partition" in fault:
            self.cut(gateway.host)
        if fault != "partition":
            await gateway.kill()
            await asyncio.to_thread(gateway.kill_haproxy)
            if "empty" in fault:
                await asyncio.to_thread(shutil.rmtree, gateway.state, ignore_errors=True)
            await gateway.start(ready=False)
        if fault == "empty restart in a partition":

            async def has_tried() -> bool:
                return not gateway.alive or await gateway.readyz() is not None

            await until(has_tried, every=0.2, what="the new gateway responds or exits")
        self.counts[fault] += 1

    async def call_without_access(self, gateway: HostGateway, path: str) -> None:
        while True:
            with suppress(OSError, aiohttp.ClientError, TimeoutError):
                async with self.session.post(
                    gateway.url + path, json={"command": UNPROBED}, headers={"X-IOTA-API-Version": "1"}
                ) as response:
                    self.counts["served without access" if response.ok else "refused clients"] += 1
            await asyncio.sleep(0.1)


@asynccontextmanager
async def new_bed(store: str) -> AsyncIterator[Bed]:
    """Each gateway's host runs a Consul server; or a fourth host forwards to the API server."""
    with network(4, needs=("socat", "curl")) as net:
        async with AsyncExitStack() as stack:
            *hosts, outside = net.hosts
            tables: Mapping[str, str]
            if store == "consul":
                ports = Ports.free()
                joins = [f"{host.address}:{ports.serf_lan}" for host in hosts]
                config = {"bootstrap_expect": 3, "retry_join": joins, "retry_interval": "1s", "performance": {"raft_multiplier": 2}}  # fmt: skip
                agents = [
                    ConsulAgent(address=host.address, ports=ports, durable=True, config=config, prefix=("ip", "netns", "exec", host.name))
                    for host in hosts
                ]  # fmt: skip
                for agent in agents:
                    stack.callback(agent.stop)
                    agent.launch()
                await until(
                    lambda: all(agent.ready() for agent in agents), every=0.3, what="Consul has a leader"
                )
                tables = {agent.address: f'[registry]\nurl = "{agent.url}"\n' for agent in agents}
            else:
                server = stack.enter_context(ApiServer(host=net.address))
                cluster = server.cluster()
                outside.spawn("socat", "TCP-LISTEN:6443,fork,reuseaddr,nodelay,backlog=128", f"TCP:{net.address}:{server.port},nodelay")  # fmt: skip
                kubeconfig = cluster.kubeconfig_for(f"{outside.address}:6443")
                table = f'[registry]\nurl = "{cluster.url}"\nkubeconfig = "{kubeconfig}"\n'
                tables = {host.address: table for host in hosts}
            gateways = []
            for number, host in enumerate(hosts, start=1):
                toml = SETTINGS.format(registry=tables[host.address], number=number, address=host.address)
                gateways.append(
                    await stack.enter_async_context(HostGateway(host, net.address, toml, strict=True))
                )
            session = aiohttp.ClientSession(
                timeout=aiohttp.ClientTimeout(total=PATIENCE),
                connector=aiohttp.TCPConnector(force_close=True),
            )

            def cut(host: Host) -> None:
                unreachable = net.hosts if store == "kubernetes" else hosts
                net.split([host], [other for other in unreachable if other is not host])

            yield Bed(net, gateways, cut, await stack.enter_async_context(session))


@pytest.mark.parametrize("store", ["consul", "kubernetes"])
async def test_no_acknowledged_change_is_lost_and_no_gateway_serves_without_the_policy(
    store: str, tmp_path: Path
) -> None:
    seed = int(os.environ.get("CLUSTER_SEED", random.randrange(10**6)))
    print(f"CLUSTER_SEED={seed}")
    chance, order, delays = random.Random(seed), random.Random(seed), list[float]()
    async with new_bed(store) as bed:
        lab, first = HostLab(bed.net.hosts[3], 2, tmp_path, public=True), bed.gateways[0]
        await asyncio.gather(*(gateway.start(ready=False) for gateway in bed.gateways))
        await lab.ready()
        await bed.recover()
        for name, url in zip(("n1", "n2"), lab.urls, strict=True):
            await first.api("POST", "/api/v1/nodes", {"id": name, "url": url, "kind": "iri"})
        await first.api("POST", "/api/v1/keys", {"name": "valid"})
        revoked = (await first.api("POST", "/api/v1/keys", {"name": "revoked"}))["secret"]
        await first.api("DELETE", "/api/v1/keys/revoked")
        values = registers(f"http://{bed.net.hosts[3].address}:1")

        async def change_each_once() -> None:
            """Without a fault; measures the time from the acknowledgement until all gateways have the change."""
            for register in values:
                await until(lambda each=register: bed.change(each, chance.choice(bed.gateways)), every=0.2)
                began = time.monotonic()
                await bed.agree(register)
                delays.append(time.monotonic() - began)

        async def operate(register: Register) -> None:
            for _ in range(COMMANDS_PER_ROUND):
                await asyncio.sleep(chance.uniform(0, 0.5))
                await bed.change(register, chance.choice(bed.gateways))

        async def disturb(fault: str, gateway: HostGateway) -> None:
            await asyncio.sleep(chance.uniform(0, 1))
            await bed.inject(fault, gateway)

        await change_each_once()
        # A gateway shows a peer's policy a moment before HAProxy enforces it, but acknowledges its own only afterwards.
        policy = next(each for each in values if each.name == "policy")
        for gateway in bed.gateways:
            await until(partial(bed.change, policy, gateway), every=0.2)
        clients = [
            bed.call_without_access(each, path) for each in bed.gateways for path in ("/", f"/{revoked}")
        ]
        faults = [fault for _ in range(ROUNDS) for fault in order.sample(FAULTS, len(FAULTS))][:ROUNDS]
        async with running(*clients):
            for fault in faults:
                await asyncio.gather(disturb(fault, order.choice(bed.gateways)), *map(operate, values))
                await bed.recover()
                for register in values:
                    await bed.agree(register)
                    bed.counts["comparisons"] += 1
                await change_each_once()
                print(f"{store} after {fault}: {dict(bed.counts)}", flush=True)
                assert not bed.counts["served without access"], f"during or after: {fault}"
        delays.sort()
        print(
            f"{len(delays)} changes reached all gateways in {delays[len(delays) // 2]:.2f} s (median), "
            f"{delays[-1]:.2f} s at most; {sum(delay > 1 for delay in delays)} took over 1 s"
        )
        assert bed.counts["refused clients"]
