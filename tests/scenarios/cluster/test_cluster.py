"""Three machines, each with a Consul server, a gateway and a node, and one address for clients in front of them: what
the operator does on one holds on all, and what dies takes hardly a request with it. All tests share one cluster; each
leaves it whole."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import AsyncIterator
from ipaddress import ip_address
from typing import Any

import pytest
import pytest_asyncio

from support import until
from support.cluster.clusterbed import (
    CLUSTER_TIMEOUT,
    GUIDE,
    Cluster,
    Machine,
    all_flow,
    new_cluster,
    until_intended,
    watched,
)
from support.cluster.consul import ANONYMOUS
from support.cluster.machines import HostGateway, Watching, flows, watching
from support.manual import Page

pytestmark = [
    pytest.mark.scenario,
    pytest.mark.system,
    pytest.mark.timeout(900),
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.xdist_group("cluster"),
]

BULK = 1000
BULK_PORT = 14266
"""These services have their own forwarder, because their probes overflow its listen queue."""

REGISTER = """
import concurrent.futures, http.client, json

def call(numbers):
    connection = http.client.HTTPConnection("127.0.0.1", 8500)
    for number in numbers:
        document = {{"Name": "bulk", "ID": f"bulk-{{number}}", "Address": "{address}", "Port": {port},
                     "Meta": {{"nodegate-kind": "iri", "nodegate-pool": "bulk"}}}}
        path = "register" if "{verb}" == "register" else f"deregister/bulk-{{number}}"
        body = json.dumps(document) if "{verb}" == "register" else ""
        connection.request("PUT", f"/v1/agent/service/{{path}}", body, {{"X-Consul-Token": "{token}"}})
        answer = connection.getresponse()
        answer.read()
        assert answer.status == 200, answer.status

with concurrent.futures.ThreadPoolExecutor(8) as pool:
    list(pool.map(call, [range(first, {count}, 8) for first in range(8)]))
"""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def running(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    """The cluster that most scenarios share, whole."""
    async with new_cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest_asyncio.fixture(loop_scope="module")
async def cluster(running: Cluster) -> AsyncIterator[Cluster]:
    """The cluster, whole before and after."""
    assert running.has_recovered, "the cluster has not recovered from an earlier test"
    await running.whole()
    yield running
    await running.heal()


async def test_the_high_availability_guide_verifies_and_consul_dns_drops_a_stopped_gateway(
    cluster: Cluster,
) -> None:
    listing, dig = GUIDE.section("Verify").commands()
    first, *others = cluster.machines
    _allow_dns(cluster)

    async def resolves_to(machine: Machine, live: list[Machine]) -> None:
        addresses = {each.host.address for each in live}
        await until(
            lambda: set(machine.host.run("sh", "-c", dig).stdout.split()) == addresses,
            within=CLUSTER_TIMEOUT,
            what=f"Consul DNS returns {addresses}",
            every=0.3,
        )

    for machine in cluster.machines:
        output = await _until_exit_code(machine, listing, 0)
        assert f"{machine.name} *" in output
        assert all(each.host.address in output for each in cluster.machines)
        await resolves_to(machine, cluster.machines)
    await first.gateway.terminate()
    await resolves_to(others[0], others)
    await _until_exit_code(others[0], listing, 2)


def _allow_dns(cluster: Cluster) -> None:
    """Give the agents' default token the permissions that the guide names."""
    rules = 'service "nodegate" { policy = "read" }\nnode_prefix "" { policy = "read" }'
    for path, document in (
        ("policy", {"Name": "dns", "Rules": rules}),
        (f"token/{ANONYMOUS}", {"Policies": [{"Name": "dns"}]}),
    ):
        done = cluster.machines[0].host.run(
            "curl",
            "-sS",
            "--fail-with-body",
            "-X",
            "PUT",
            "-H",
            f"X-Consul-Token: {cluster.token}",
            "-d",
            json.dumps(document),
            f"http://127.0.0.1:8500/v1/acl/{path}",
        )
        assert done.returncode == 0, done


async def _until_exit_code(machine: Machine, command: str, code: int) -> str:
    """The command's output, once it exits with `code`."""

    async def output() -> str:
        result = await machine.nodegate(command)
        return result.out if result.code == code else ""

    text: str = await until(output, within=CLUSTER_TIMEOUT, what=f"`{command}` exits with {code}", every=0.5)
    return text


async def test_a_rolling_upgrade_of_the_gateways_loses_no_request(cluster: Cluster) -> None:
    (check,) = Page.read("guides/rolling-upgrades.md").section("Upgrade a cluster").commands()
    async with watched(cluster) as streams:
        for machine in cluster.machines:
            master = machine.gateway.haproxy_pids[0]
            await machine.gateway.restart()
            await _until_exit_code(machine, check, 0)
            assert machine.gateway.haproxy_pids[0] == master
        await all_flow(streams)
        unharmed(cluster, streams)


async def test_a_node_registered_on_one_gateway_serves_through_all(cluster: Cluster) -> None:
    first, *others = cluster.gateways
    await first.api(
        "POST", "/api/v1/nodes", {"id": "n4", "url": cluster.machines[0].lab.urls[0], "kind": "iri"}
    )
    for gateway in others:
        await gateway.until_serving("n4", within=CLUSTER_TIMEOUT)
    await remove_n4(cluster, first)


async def remove_n4(cluster: Cluster, through: HostGateway) -> None:
    """Remove the node, and wait until no gateway has it: another test adds one of that name."""
    await through.api("DELETE", "/api/v1/nodes/n4")
    for gateway in cluster.gateways:
        await gateway.until_removed("n4", within=CLUSTER_TIMEOUT)


async def test_a_gateway_that_loses_its_way_to_a_node_takes_it_out_for_itself_alone(cluster: Cluster) -> None:
    sick, near, far = cluster.machines
    address = str(ip_address(near.host.address) + 100)
    near.host.run("ip", "addr", "add", f"{address}/32", "dev", "eth0")
    relay = near.host.spawn("socat", f"TCP-LISTEN:14265,bind={address},fork,reuseaddr", "TCP:127.0.0.1:24265")
    await sick.gateway.api(
        "POST", "/api/v1/nodes", {"id": "n4", "url": f"http://{address}:14265", "kind": "iri"}
    )
    for gateway in cluster.gateways:
        await gateway.until_serving("n4", within=CLUSTER_TIMEOUT)
    await until(
        lambda: _consul_says(cluster, sick, "passing"), within=CLUSTER_TIMEOUT, what="Consul reaches it"
    )
    sick.host.deafen(address)
    await until(
        lambda: _consul_says(cluster, sick, "critical"),
        within=CLUSTER_TIMEOUT,
        what="Consul's agent misses it",
    )
    await sick.gateway.until_node(
        "n4", lambda row: row["status"] == "down", "cannot be reached", CLUSTER_TIMEOUT
    )
    for machine in (near, far):
        row = (await machine.gateway.nodes())["n4"]
        assert (row["status"], row["serving"]) == ("up", True), row
    sick.host.hear(address)
    await sick.gateway.until_serving("n4", within=CLUSTER_TIMEOUT)
    await remove_n4(cluster, sick.gateway)
    relay.terminate()
    near.host.run("ip", "addr", "del", f"{address}/32", "dev", "eth0")


def _consul_says(cluster: Cluster, machine: Machine, status: str) -> bool:
    """Whether the check of n4 has the status in the catalogue."""
    url = f"http://127.0.0.1:8500/v1/health/state/{status}"
    said = machine.host.run("curl", "-s", "-H", f"X-Consul-Token: {cluster.token}", url).stdout
    return "service:nodegate-n4" in said


async def test_an_intent_set_on_one_gateway_is_obeyed_by_all(cluster: Cluster) -> None:
    first, *others = cluster.gateways
    await first.intend("n2", "drain")
    for gateway in others:
        await gateway.until_node("n2", lambda row: row["serving"] is False, "is drained", CLUSTER_TIMEOUT)
    await others[0].intend("n2", "serve")
    for gateway in cluster.gateways:
        await gateway.until_serving("n2", within=CLUSTER_TIMEOUT)


async def test_consul_loses_its_leader_and_no_request_is_lost(cluster: Cluster) -> None:
    leader = await cluster.led()
    async with watched(cluster) as streams:
        leader.kill_consul()
        assert (await cluster.led()) is not leader
        await all_flow(streams)
        other = next(machine for machine in cluster.machines if machine is not leader)
        await until_intended(other.gateway, "n3", "drain")
        leader.start_consul()
        for gateway in cluster.gateways:
            await gateway.until_node("n3", lambda row: row["serving"] is False, "is drained", CLUSTER_TIMEOUT)
        await until_intended(other.gateway, "n3", "serve")
        await all_flow(streams)
        unharmed(cluster, streams)


async def test_consul_is_gone_for_a_while_and_gateways_restart_meanwhile(cluster: Cluster) -> None:
    async with watched(cluster) as streams:
        for machine in cluster.machines:
            machine.kill_consul()
        first = cluster.gateways[0]
        for gateway in cluster.gateways:
            await gateway.until_status(
                lambda status: not status["registry"]["ok"], "misses Consul", CLUSTER_TIMEOUT
            )
        await first.terminate()
        await first.start()
        await first.until_serving("n1", "n2", "n3", within=CLUSTER_TIMEOUT)
        assert not (await first.status())["registry"]["ok"]
        await all_flow(streams)
        for machine in cluster.machines:
            machine.start_consul()
        await cluster.whole()
        await all_flow(streams)
        unharmed(cluster, streams)


async def test_a_network_partition_ejects_no_node_and_heals_by_itself(cluster: Cluster) -> None:
    alone = await cluster.holder()
    others = [machine for machine in cluster.machines if machine is not alone]
    node = others[0].node
    async with watched(cluster) as streams, watching(cluster.shared, timeout=20.0) as clients:
        await flows(clients)
        cluster.net.split([alone.host], [machine.host for machine in others])
        # Each side has the address now, for nobody else is heard there; clients get answers from one of them.
        await until(
            lambda: alone.holds and any(machine.holds for machine in others),
            within=CLUSTER_TIMEOUT,
            what="both sides serve",
        )
        # The one that is cut off keeps its own node serving, whatever becomes of those it cannot reach.
        await alone.gateway.until_node(
            node, lambda row: row["status"] == "down", "cannot be reached", CLUSTER_TIMEOUT
        )
        await all_flow([*streams, clients])
        await until_intended(others[0].gateway, node, "drain")
        await others[1].gateway.until_node(
            node, lambda row: row["serving"] is False, "is drained", CLUSTER_TIMEOUT
        )
        cluster.net.join()
        await cluster.holder()
        await alone.gateway.until_node(
            node, lambda row: row["intent"] == "drain", "is drained here too", CLUSTER_TIMEOUT
        )
        await alone.gateway.until_status(
            lambda status: status["registry"]["ok"], "reads Consul", CLUSTER_TIMEOUT
        )
        await until_intended(alone.gateway, node, "serve")
        await cluster.whole()
        await all_flow([*streams, clients])
        report("a network split", clients)


async def test_a_gateway_dies_the_shared_address_moves_and_the_others_know_it(cluster: Cluster) -> None:
    dead = await cluster.holder()
    async with watching(cluster.shared, timeout=1.0) as clients:
        await flows(clients)
        await dead.gateway.kill()
        dead.gateway.kill_haproxy()
        second = await cluster.holder(but=dead)
        await flows(clients, within=CLUSTER_TIMEOUT)

        async def knows() -> bool:
            said = await second.gateway.api("GET", "/api/v1/gateways")
            return {row["name"]: row["alive"] for row in said["gateways"]}.get(dead.name) is False

        await until(knows, within=CLUSTER_TIMEOUT, what=f"{dead.name} is known to be dead", every=0.2)
        await second.gateway.until_serving("n1", "n2", "n3", within=CLUSTER_TIMEOUT)
        await flows(clients, within=CLUSTER_TIMEOUT)
        report("a gateway's death", clients)


def report(what: str, clients: Watching) -> None:
    """How clients of the shared address fared, for whoever reads the log."""
    lost = (
        f"{len(clients.failed)} of {clients.answered + len(clients.failed)} requests lost {clients.kinds()}"
    )
    print(f"{what}: {lost}, longest time without an answer {clients.longest:.2f} s")


async def test_a_thousand_services_registered_at_once_reach_all_gateways(cluster: Cluster) -> None:
    where = cluster.machines[1]
    forwarder = where.host.spawn("socat", f"TCP-LISTEN:{BULK_PORT},fork,reuseaddr", "TCP:127.0.0.1:24265")
    async with watched(cluster) as streams:
        await asyncio.to_thread(_bulk, cluster, where, "register")
        for gateway in cluster.gateways:
            await until(_has(gateway, BULK), within=CLUSTER_TIMEOUT, what="all are known", every=0.5)
        await all_flow(streams)
        await asyncio.to_thread(_bulk, cluster, where, "deregister")
        # When so many vanish together, they count as gone only after `vanish_hold` seconds.
        for gateway in cluster.gateways:
            await until(_has(gateway, 0), within=CLUSTER_TIMEOUT, what="all are gone", every=0.5)
        forwarder.kill()
        unharmed(cluster, streams)


def unharmed(cluster: Cluster, streams: list[Watching]) -> None:
    """No request failed; else what the gateway has to say of those that did."""
    for gateway, stream in zip(cluster.gateways, streams, strict=True):
        log = gateway.state / "haproxy" / "access.log"
        lines = log.read_text().splitlines() if stream.failed and log.exists() else []
        said = [line for line in lines if json.loads(line)["status"] != 200]
        assert not stream.failed, "\n".join([str(stream.failed), *said, gateway.log])


def _bulk(cluster: Cluster, machine: Machine, verb: str) -> None:
    script = REGISTER.format(
        count=BULK, address=machine.host.address, port=BULK_PORT, token=cluster.token, verb=verb
    )
    done = machine.host.run(sys.executable, "-c", script)
    assert done.returncode == 0, done.stderr


def _has(gateway: HostGateway, count: int) -> Any:
    async def has() -> bool:
        return sum(row["pool"] == "bulk" for row in (await gateway.nodes()).values()) == count

    return has
