"""Several gateways on one real Consul: what is done on one holds on all, and nobody needs Consul to go on."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from nodegate.errors import Unavailable
from nodegate.haproxy.config.firewall.sharing import HOMES
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.lab.lab import Lab
from nodegate.model import Node
from support import TEST_TIMEOUT, free_port, until
from support.clients.dnsquery import addresses, services
from support.clients.keys import add_key, calls_by_method, outcome
from support.cluster.consul import ConsulAgent
from support.cluster.gateways import running
from support.cluster.haproxy_peers import reachable_homes, until_learned
from support.dataplane.dataplane_support import Node as DoubleNode
from support.dataplane.dataplane_support import Request, http
from support.dataplane.policy_rig import BEHIND
from support.dataplane.rpc_nodes import NONCE, rpc
from support.gateway import UNPROBED, Gateway, Said, ids, poll, quick_lab

pytestmark = pytest.mark.scenario

SETTINGS = """
[registry]
url = {registry}

[cluster]
name = "{name}"
service = "gw"
peers = "127.0.0.1:{peers}"
{more}
[probe]
interval = {interval}
timeout = 5.0

{tables}
[pools.main]
kind = "{kind}"
server_timeout = 3.0
"""


@pytest.fixture
def consul() -> Iterator[ConsulAgent]:
    """For one test: gateways that were killed leave their services behind."""
    with ConsulAgent() as agent:
        yield agent


@asynccontextmanager
async def a_lab(count: int) -> AsyncIterator[Lab]:
    async with quick_lab() as lab:
        await lab.start(count)
        yield lab


@asynccontextmanager
async def gateways(
    consul: ConsulAgent,
    names: str = "ab",
    *,
    lab: Lab | None = None,
    interval: float = 1.0,
    exchange: bool = False,
    node: Node | None = None,
    tables: str = "",
    policy: str | None = None,
) -> AsyncIterator[list[Gateway]]:
    """Gateways of one cluster, each of which knows all others. With `node`, that is their only node. `tables` are
    further settings."""
    places = [f"127.0.0.1:{free_port()}" for _ in names]
    registry = json.dumps(consul.url)
    nodes = [node] if node else lab.nodes if lab else ()
    found = []
    for name, place in zip(names, places, strict=True):
        more = f'exchange = "{place}"\n' if exchange else ""
        toml = SETTINGS.format(
            registry=registry,
            name=name,
            peers=free_port(),
            more=more,
            interval=interval,
            tables=tables,
            kind=nodes[0].kind if nodes else "iri",
        )
        found.append(Gateway(nodes, toml=toml, policy=policy, start=False))
    async with running(*found):
        for gateway in found:
            await until_gateways(gateway, set(names))
            await until_joined(gateway, len(names))
        yield found


async def cluster_of(gateway: Gateway) -> dict[str, Any]:
    document: dict[str, Any] = await gateway.api("GET", "/api/v1/gateways")
    return document


async def until_gateways(gateway: Gateway, alive: set[str], within: float = TEST_TIMEOUT) -> dict[str, Any]:
    """The gateways by name, once exactly these live."""
    rows: dict[str, Any] = {}

    async def holds() -> bool:
        rows.clear()
        rows.update({row["name"]: row for row in (await cluster_of(gateway))["gateways"]})
        return {name for name, row in rows.items() if row["alive"]} == alive

    await until(holds, within=within, every=0.1, what=f"{alive} live; gateways are {rows}")
    return rows


async def until_joined(gateway: Gateway, count: int) -> None:
    """HAProxy runs with all its peers."""

    async def holds() -> bool:
        text = (gateway.state / "haproxy" / "haproxy.cfg").read_text()
        section = text.partition("peers gateways")[2].partition("\n\n")[0]
        status = await gateway.status()
        return section.count("    server ") == count and status["changes"] == 0 and status["haproxy"]["ok"]

    await until(holds, every=0.1, what="HAProxy has its peers")


async def ask(gateway: Gateway, command: str = UNPROBED) -> int:
    """The status of one request through a gateway."""
    async with (
        aiohttp.ClientSession() as session,
        session.post(
            gateway.url,
            data=json.dumps({"command": command}),
            headers={
                "Content-Type": "application/json",
                "X-IOTA-API-Version": "1",
                "Cache-Control": "no-cache",
            },
        ) as response,
    ):
        await response.read()
        return response.status


async def test_consul_dns_names_the_living_gateways_only(consul: ConsulAgent) -> None:
    async with gateways(consul) as (one, two):
        name = (await cluster_of(one))["gateways"][0]["name"]
        assert name == "a"
        server = (consul.address, consul.ports.dns)
        ports = sorted(int(gateway.listen.rpartition(":")[2]) for gateway in (one, two))
        await until(
            lambda: services("gw.service.consul", server) == ports,
            what="Consul DNS names both gateways",
        )
        assert addresses("gw.service.consul", server) == ["127.0.0.1"]
        await two.kill()
        await until_gateways(one, {"a"})
        await until(
            lambda: services("gw.service.consul", server) == [int(one.listen.rpartition(":")[2])],
            what="Consul DNS has dropped the dead gateway",
        )
        said = await one.cli("gateways")
        assert said.code == 2
        assert "dead" in said.out
        await two.start()
        await until_gateways(one, {"a", "b"})
        consul.deregister("gw-b")
        await until_gateways(two, {"a", "b"})


async def test_a_policy_is_active_on_all_gateways_and_they_keep_it_and_their_peers_when_consul_is_gone(
    consul: ConsulAgent, tmp_path: Path
) -> None:
    policy = tmp_path / "iri.toml"
    policy.write_text(f'kind = "iri"\n[methods.{UNPROBED}]\ndeny = true\n')
    async with a_lab(1) as lab, gateways(consul, lab=lab) as (one, two):
        for gateway in (one, two):
            await gateway.until_serving(*ids(lab.nodes))
            assert await ask(gateway, UNPROBED) == 200
        assert (await one.cli("policy", "apply", str(policy))).code == 0
        assert await ask(one, UNPROBED) == 403
        await poll(lambda: _is(two, UNPROBED, 403), what="the other gateway has the policy")
        rows = await until_gateways(one, {"a", "b"})
        await until(lambda: _agree(one), what="both report the same version")
        # HAProxy obeys a moment before the gateway is sure of it; one that is stopped in between takes it back.
        await until(lambda: "from gateway a is active" in two.log, what="it is sure")
        assert rows["a"]["fault"] is None
        consul.kill()
        try:
            status = await two.until_fault("list of gateways")
            assert status["cluster"]["gateways"] == 2
            await two.restart()
            assert await ask(two, UNPROBED) == 403
            await two.until_serving(*ids(lab.nodes))
            assert {row["name"] for row in (await cluster_of(two))["gateways"]} == {"a", "b"}
            assert "    server a 127.0.0.1:" in (two.state / "haproxy" / "haproxy.cfg").read_text()
            assert [await ask(gateway, "getNodeInfo") for gateway in (one, two)] == [200, 200]
            refused = await one.cli("policy", "reset", "iri")
            assert refused.code == Unavailable.exit_code
            assert await ask(one, UNPROBED) == 403
        finally:
            consul.start()  # without its data: a dev agent keeps none
        for gateway in (one, two):
            await until_gateways(gateway, {"a", "b"})
        assert await ask(one, UNPROBED) == 403
        assert (await until_done(two, "policy", "reset", "iri")).code == 0
        await poll(lambda: _is(one, UNPROBED, 200), what="the shipped policy is back on all")


async def until_done(gateway: Gateway, *command: str) -> Said:
    """The command, again until it works: Consul takes a moment to come back to itself."""
    said: list[Said] = []

    async def works() -> bool:
        said.append(await gateway.cli(*command))
        return said[-1].code == 0

    await until(works, every=0.2, what=f"{command} works: {said}")
    return said[-1]


async def _is(gateway: Gateway, command: str, status: int) -> bool:
    return await ask(gateway, command) == status


async def _agree(gateway: Gateway) -> bool:
    rows = (await cluster_of(gateway))["gateways"]
    return len({row["policies"].get("iri") for row in rows}) == 1 and not any(row["differs"] for row in rows)


async def test_changes_on_one_gateway_reach_all_including_one_that_was_down(
    consul: ConsulAgent,
    tmp_path: Path,
) -> None:
    policy = tmp_path / "iri.toml"
    policy.write_text(f'kind = "iri"\n[methods.{UNPROBED}]\ndeny = true\n')
    async with a_lab(2) as lab, gateways(consul, "abc") as (one, two, three):
        for node in lab.nodes:
            said = await one.cli("nodes", "add", node.url, "--kind", node.kind, "--id", node.id)
            assert said.code == 0, said
        drained, other = ids(lab.nodes)
        for gateway in (one, two, three):
            await until_in_step(gateway, {drained: True, other: True})
            assert await ask(gateway) == 200
        await three.interrupt()
        await until_gateways(one, {"a", "b"})
        await two.intend(drained, "drain")
        assert (await two.cli("policy", "apply", str(policy))).code == 0
        await poll(lambda: _is(one, UNPROBED, 403), what="the other gateway has the policy")
        await three.start()
        await until_gateways(one, {"a", "b", "c"})
        for gateway in (one, two, three):
            await until_in_step(gateway, {drained: False, other: True})
            assert await ask(gateway, "getNodeInfo") == 200
            await poll(lambda g=gateway: _is(g, UNPROBED, 403), what="the policy is active")
        await one.intend(drained, "serve")
        for gateway in (one, two, three):
            await until_in_step(gateway, {drained: True, other: True})
        assert (await three.cli("policy", "reset", "iri")).code == 0
        assert (await three.cli("clients", "ban", "127.0.0.1", "--for", "1h")).code == 0
        for gateway in (one, two, three):
            await poll(lambda g=gateway: _is(g, UNPROBED, 429), what="the ban holds")
        await until_done(one, "gateways")


async def until_in_step(gateway: Gateway, serving: dict[str, bool]) -> None:
    """Exactly these nodes serve, or do not, on the gateway."""
    rows: dict[str, Any] = {}

    async def holds() -> bool:
        rows.clear()
        rows.update({name: row["serving"] for name, row in (await gateway.nodes()).items()})
        return rows == serving

    await until(holds, every=0.1, what=f"{serving} on {gateway.admin}; there it is {rows}")


async def test_a_gateway_that_cannot_take_a_policy_over_says_so_everywhere(consul: ConsulAgent) -> None:
    async with gateways(consul) as (one, two):
        consul.put(
            "/v1/kv/nodegate/policies/iri", json.dumps({"toml": 'kind = "iri"\nnonsense = 1\n', "at": 1})
        )
        for gateway in (one, two):
            await gateway.until_fault("nonsense")
        rows: dict[str, Any] = {}

        async def is_shared() -> bool:
            rows.update({row["name"]: row for row in (await cluster_of(one))["gateways"]})
            return all("nonsense" in (row["fault"] or "") for row in rows.values())

        await until(is_shared, what=f"each gateway publishes to the others: {rows}")
        assert (await until_done(two, "policy", "reset", "iri")).code == 0
        await one.until_status(lambda s: not s["faults"], "is well again", TEST_TIMEOUT)


async def test_a_ban_holds_on_all_gateways_and_comes_back_after_a_restart_of_all_haproxies(
    consul: ConsulAgent,
) -> None:
    async with a_lab(1) as lab, gateways(consul, lab=lab) as (one, two):
        for gateway in (one, two):
            await gateway.until_serving(*ids(lab.nodes))
            assert await ask(gateway) == 200
        assert (await one.cli("clients", "ban", "127.0.0.1", "--for", "1h")).code == 0
        for gateway in (one, two):
            await poll(lambda g=gateway: _is(g, UNPROBED, 429), what="the ban holds")
        for gateway in (one, two):
            await gateway.down()
        for gateway in (one, two):
            await gateway.start()
        for gateway in (one, two):
            await gateway.until_serving(*ids(lab.nodes))
            await poll(lambda g=gateway: _is(g, UNPROBED, 429), what="the ban is back")
        assert (await two.cli("clients", "unban", "127.0.0.1")).code == 0
        for gateway in (one, two):
            await poll(lambda g=gateway: _is(g, UNPROBED, 200), what="the ban is lifted")


BUDGET = """
kind = "iri"
[budget]
per_10s = 4000
per_1m = {units}
ban_after = 0
"""


async def test_a_budget_counts_a_clients_requests_across_all_gateways(
    consul: ConsulAgent, tmp_path: Path
) -> None:
    units = 300
    policy = tmp_path / "iri.toml"
    policy.write_text(BUDGET.format(units=units))
    async with a_lab(1) as lab, gateways(consul, lab=lab) as (one, two):
        for gateway in (one, two):
            await gateway.until_serving(*ids(lab.nodes))
            await until_learned(gateway.state / "haproxy" / "haproxy.sock")
        assert (await one.cli("policy", "apply", str(policy))).code == 0
        await until(lambda: _agree(two), what="both have the budget")
        answers = [await ask(gateway) for _ in range(units) for gateway in (one, two)]
        admitted = answers.count(200)
        cost = (await one.api("GET", "/api/v1/clients"))["clients"][0]["cost_1m"]
        assert set(answers) <= {200, 429}
        # One of the other gateway's requests may be in flight each time.
        per_call = max(1, round(cost / admitted))
        assert units / per_call * 0.9 <= admitted <= units / per_call * 1.1, (admitted, cost)
        rows = {}
        for gateway in (one, two):
            rows[gateway] = (await gateway.api("GET", "/api/v1/clients"))["clients"]
            assert [row["client"] for row in rows[gateway]] == ["127.0.0.1"]


async def test_gateways_share_the_probing_and_notice_a_dead_node_no_later(consul: ConsulAgent) -> None:
    async with (
        a_lab(4) as lab,
        gateways(consul, "abc", lab=lab, interval=0.5, exchange=True) as three,
    ):
        names = ids(lab.nodes)
        for gateway in three:
            await gateway.until_serving(*names)
            await until(lambda g=gateway: _hears(g), what="it hears the others")
        await until(lambda: _left_out(three), every=0.2, what="probes are left to other gateways")
        await lab.fault(names[0], "refuse")
        for gateway in three:
            await gateway.until_out(names[0])
        await three[2].kill()
        await until_gateways(three[0], {"a", "b"})
        await lab.fault(names[1], "hang")
        for gateway in three[:2]:
            await gateway.until_out(names[1])


BEHIND_A_PROXY = """
[fabio]
trusted_proxies = ["127.0.0.0/8"]
"""


def full_node(request: Request) -> bytes:
    """A full node of IOTA Rebased that is up to date."""
    call = json.loads(request.body)
    now = time.time()
    checkpoint = {"sequenceNumber": str(int(now * 5)), "timestampMs": str(int(now * 1000))}
    page = {"data": [checkpoint], "nextCursor": None, "hasNextPage": False}
    results = {"iota_getCheckpoints": page, "iota_getCheckpoint": checkpoint}
    return http(
        json.dumps({"jsonrpc": "2.0", "id": call["id"], "result": results.get(call["method"], "7")}).encode()
    )


async def rule_for(gateway: Gateway, client: str) -> str | None:
    """The rule that refuses a client who claims to come from elsewhere, None when it is served."""
    call = {"jsonrpc": "2.0", "id": 1, "method": "iota_getTotalTransactionBlocks", "params": []}
    async with (
        aiohttp.ClientSession(headers={"X-Forwarded-For": f"192.0.2.1, {client}"}) as session,
        session.post(gateway.url, json=call) as response,
    ):
        await response.read()
        return response.headers.get("X-Nodegate-Rule")


async def test_a_client_behind_a_proxy_is_banned_on_all_gateways_until_an_operator_lets_it_in(
    consul: ConsulAgent,
) -> None:
    upstream = await DoubleNode("n1", answer=full_node).start()
    node = Node(id="n1", url=f"http://127.0.0.1:{upstream.port}", kind="rebased")
    policy = f'kind = "rebased"\n{BEHIND}'
    async with gateways(consul, "abc", node=node, tables=BEHIND_A_PROXY, policy=policy) as three:
        for gateway in three:
            await gateway.until_serving("n1")
            assert await rule_for(gateway, "203.0.113.5") is None
        # The node sees one hop: the client.
        hops = {request.headers.get("x-forwarded-for") for request in upstream.requests}
        assert hops == {None, "203.0.113.5"}  # probes name no client
        await three[0].api("POST", "/api/v1/bans", {"client": "203.0.113.5", "seconds": 600})
        for gateway in three:
            await poll(lambda g=gateway: _refuses(g, "203.0.113.5"), what="the client is refused")
            assert await rule_for(gateway, "203.0.113.6") is None
        assert (await three[1].cli("clients", "unban", "203.0.113.5")).code == 0
        for gateway in three:
            await poll(lambda g=gateway: _serves(g, "203.0.113.5"), what="the client is served again")
    await upstream.stop()


async def _refuses(gateway: Gateway, client: str) -> bool:
    return await rule_for(gateway, client) == "banned"


async def _serves(gateway: Gateway, client: str) -> bool:
    return await rule_for(gateway, client) is None


async def _hears(gateway: Gateway) -> bool:
    rows = (await cluster_of(gateway))["gateways"]
    return all(row["disagrees"] is not None for row in rows if not row["this"])


async def _left_out(all_of_them: Sequence[Gateway]) -> bool:
    """Each gateway has left probes to the others."""
    return all([(await cluster_of(gateway))["probes_left_to_others"] > 20 for gateway in all_of_them])


async def test_api_keys_and_their_usage_are_shared_and_exact_after_a_kill(consul: ConsulAgent) -> None:
    async with quick_lab() as lab, aiohttp.ClientSession() as session:
        (node,) = await lab.start(1, "evm")
        async with gateways(consul, "abc", node=Node(id=node.id, url=node.url, kind="evm")) as found:
            a, b, c = found
            secret = (await add_key(a, "acme", calls_per_month=300)).rpartition("/")[2]

            async def all_say(rule: str, body: object) -> bool:
                return {await outcome(session, f"{each.url}/{secret}", body) for each in found} == {rule}

            await poll(lambda: all_say("method-unknown", rpc("nothing")), what="all know the key")
            await b.kill()
            calls = [outcome(session, f"{each.url}/{secret}") for each in found for _ in range(100)]
            assert set(await asyncio.gather(*calls)) == {""}
            await b.start()

            async def all_have_the_sum() -> bool:
                return [await calls_by_method(each) for each in found] == [{NONCE["method"]: 300}] * 3

            await until(all_have_the_sum, every=1.0, what="all have the cluster's usage")
            # The guards get the sum a moment later. At this pace, no gateway reaches the quota by its own calls.
            await until(lambda: all_say("key-quota-month", NONCE), every=1.0, what="all enforce the quota")
            await c.api("PATCH", "/api/v1/keys/acme", {"calls_per_month": None})
            await poll(lambda: all_say("", NONCE), what="the key may open WebSockets again")
            async with session.ws_connect(f"{a.url}/{secret}") as socket:
                await c.api("DELETE", "/api/v1/keys/acme")
                assert "key-revoked" in (await socket.receive(TEST_TIMEOUT)).extra
            await poll(lambda: all_say("key-revoked", NONCE), what="all refuse the key")


async def test_changes_of_other_gateways_are_audited_and_their_policies_can_be_rolled_back(
    consul: ConsulAgent,
) -> None:
    async with a_lab(1) as lab, gateways(consul, "ab") as (a, b):
        await a.api("POST", "/api/v1/nodes", {"id": "n", "url": lab.nodes[0].url, "kind": "iri"})
        await asyncio.gather(a.until_serving("n"), b.until_serving("n"))
        await a.api("PATCH", "/api/v1/nodes/n", {"weight": 7})
        await a.api("POST", "/api/v1/bans", {"client": "203.0.113.5", "reason": "scraping"})
        await a.api("PUT", "/api/v1/policies/iri", {"toml": 'kind = "iri"\n[methods.getTips]\ndeny = true\n'})
        await add_key(a, "acme")

        async def arrived() -> dict[str, Any]:
            events = (await b.api("GET", "/api/v1/events?actor=gateway"))["events"]
            found = {each["kind"]: each for each in events}
            return found if {"node-changed", "banned", "policy-applied", "key-changed"} <= set(found) else {}

        found = await until(arrived, what="b has recorded the changes")
        assert found["node-changed"]["data"]["new"] == {"weight": 7}
        assert found["policy-applied"]["actor"]["name"] == "a"

        async def has_history() -> bool:
            return len((await b.api("GET", "/api/v1/policies/iri/history"))["revisions"]) == 2

        async def is_rolled_back() -> bool:
            return bool((await a.api("GET", "/api/v1/policies/iri"))["source"] == "shipped")

        await until(has_history, what="b has the history")
        await b.api("POST", "/api/v1/policies/iri/rollback", {})
        await until(is_rolled_back, what="a follows the rollback")
        bans = (await b.api("GET", "/api/v1/events?kind=banned&actor=a"))["events"]
        assert [each["data"]["reason"] for each in bans] == ["scraping"]


async def test_a_grpc_client_is_served_by_its_home_but_streams_stay_where_they_arrive(
    consul: ConsulAgent,
) -> None:
    grpc = pytest.importorskip("grpc", reason="needs grpcio: see scripts/setup")
    ledger = "/iota.grpc.v1.ledger_service.LedgerService"
    wallet = {"x-forwarded-for": "192.0.2.1"}

    async def call(gateway: Gateway) -> None:
        async with grpc.aio.insecure_channel(gateway.listen) as channel:
            assert await channel.unary_unary(f"{ledger}/GetHealth")(b"", metadata=tuple(wallet.items()))

    async def is_known_everywhere() -> bool:
        (table,) = await RuntimeSocket(other.state / "haproxy" / "haproxy.sock").send([f"show table {HOMES}"])
        return (
            "192.0.2.1|main" in table and await reachable_homes(other.state / "haproxy" / "haproxy.sock") == 1
        )

    def logged(gateway: Gateway) -> list[str]:
        lines = (gateway.state / "access.log").read_text().splitlines()
        return [json.loads(line)["method"] for line in lines]

    async with quick_lab() as lab:
        await lab.start(2, "rebased-grpc")
        async with gateways(consul, lab=lab, policy=f'kind = "rebased-grpc"\n{BEHIND}') as (home, other):
            await call(home)
            await until(is_known_everywhere, what="the other gateway knows the client's home")
            await call(other)
            headers = {**wallet, "content-type": "application/grpc-web+proto"}
            async with (
                aiohttp.ClientSession(headers=headers) as session,
                session.post(f"{other.url}{ledger}/GetServiceInfo", data=bytes(5)) as response,
            ):
                assert b"grpc-status:0" in (await response.read()).replace(b" ", b"")
            async with grpc.aio.insecure_channel(other.listen) as channel:
                stream = channel.unary_stream(f"{ledger}/StreamCheckpoints")(
                    b"", metadata=tuple(wallet.items())
                )
                assert await stream.read()
            await until(lambda: len(logged(home)) >= 3 and logged(other), what="the calls are logged")
            assert (logged(home), logged(other)) == (["health", "health", "info"], ["stream-checkpoints"])
