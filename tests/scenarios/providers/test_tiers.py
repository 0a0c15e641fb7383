"""Self-hosted nodes and a paid one: failover and failback when nodes fail, recover, or change their tier."""

from __future__ import annotations

import pytest

from nodegate.lab.evm.rpc_provider import LabProvider, Terms
from support import until
from support.dataplane.dataplane_support import Client, Node
from support.gateway import QUICK, Gateway, flowing, ids, quick_lab, served_by, unharmed
from support.nodes.anvil import Anvil, needs_anvil

pytestmark = pytest.mark.scenario

TOML = f"{QUICK}tier_recovery = 3600\nretries = 10\n"
"""Each own node that has just died may cost a request two tries: on an open connection, and on a new one."""

HEIGHT = b'{"jsonrpc":"2.0","id":1,"method":"eth_blockNumber","params":[]}'
FRESH = {"Cache-Control": "no-cache"}
"""A node answers, not the gateway."""


async def test_the_second_tier_serves_only_while_own_nodes_cannot_and_no_request_fails() -> None:
    async with quick_lab() as lab:
        await lab.start(3)
        own = lab.nodes[:2]
        paid = lab.nodes[2]
        async with Gateway(own, toml=TOML) as gateway:
            await gateway.until_serving(*ids(own))
            words = ("nodes", "add", paid.url, "--kind", paid.kind, "--id", paid.id, "--tier", "2", "--wait")
            assert (await gateway.cli(*words)).code == 0
            pids = gateway.haproxy_pids
            async with gateway.load(connections=50, rate=200.0) as stream:

                def calls() -> int:
                    return stream.report().by_node.get(paid.id, 0)

                await flowing(stream, 150)
                assert calls() == 0
                for node in own:
                    await lab.fault(node.id, "refuse")
                await served_by(stream, paid.id)
                for node in own:
                    await gateway.until_out(node.id)
                for node in own:
                    await lab.heal(node.id)
                row = await gateway.until_node(own[0].id, lambda row: row["status"] == "up", "is up")
                assert row["serving"] is False
                assert "serves again when it has been healthy for 3600 s" in row["reasons"]
                text = gateway.config.read_text()
                gateway.config.write_text(text.replace("tier_recovery = 3600", "tier_recovery = 2"))
                await gateway.restart()
                await gateway.until_serving(*ids(own))
                await flowing(stream, 50)  # requests in flight may finish
                before = calls()
                await flowing(stream, 150)
                assert calls() == before

                # Another tier means another server in HAProxy, in the middle of the traffic.
                assert (await gateway.cli("nodes", "set", paid.id, "--tier", "1")).code == 0
                await served_by(stream, paid.id)
                assert (await gateway.cli("nodes", "set", paid.id, "--tier", "2")).code == 0

                async def is_on_standby() -> bool:
                    servers = (await gateway.api("GET", f"/api/v1/nodes/{paid.id}"))["servers"]
                    return bool(servers) and all(
                        each["backup"] and each["state"] == "ready" for each in servers
                    )

                await until(is_on_standby, what="the paid node is on standby again")
                await gateway.kill()
                before = calls()
                await flowing(stream, 150)
                assert calls() == before
                for node in own:
                    await lab.fault(node.id, "refuse")
                await served_by(stream, paid.id)
            unharmed(stream.report())
            assert gateway.haproxy_pids == pids, "nothing was reloaded"


async def test_a_provider_gets_the_same_request_as_other_nodes_but_not_the_clients_address() -> None:
    sold = await Node(name="sold").start()
    place = "203.0.113.77"
    private_headers = (
        "CF-Connecting-IP",
        "CF-Connecting-IPv6",
        "True-Client-IP",
        "X-Client-IP",
        "X-Azure-ClientIP",
        "X-Remote-Addr",
        "X-Original-Forwarded-For",
        "X-Forwarded-For",
        "X-Real-IP",
        "Forwarded",
        "X-Forwarded",
        "Referer",
        "Proxy-Authorization",
        "X-Auth-Token",
    )
    try:
        async with Gateway() as gateway:
            url = f"http://127.0.0.1:{sold.port}/v1/0123456789abcdef0123456789abcdef"
            said = await gateway.cli("nodes", "add", url, "--kind", "http", "--id", "sold")
            assert said.code == 0, said.err
            await gateway.until_serving("sold")
            sold.requests.clear()
            paths = ("/", "/blocks", "/blocks/", "/?full=1")
            async with Client(int(gateway.listen.rpartition(":")[2])) as client:
                for path in paths:
                    headers = {**dict.fromkeys(private_headers, place), "X-Asked": "yes"}
                    assert (await client.send(path=path, headers=headers)).status == 200
            asked = [request for request in sold.requests if "x-asked" in request.headers]
    finally:
        await sold.stop()
    root = url.removeprefix(f"http://127.0.0.1:{sold.port}")
    assert [request.path for request in asked] == [
        root,
        f"{root}/blocks",
        f"{root}/blocks/",
        f"{root}?full=1",
    ]
    assert not [request for request in asked if place in request.headers.values()]


async def all_answered(gateway: Gateway, calls: int = 1) -> bool:
    """Whether no call of so many is refused."""
    async with Client(int(gateway.listen.rpartition(":")[2])) as client:
        return {(await client.send("POST", "/", HEIGHT, FRESH)).status for _ in range(calls)} == {200}


@needs_anvil
@pytest.mark.npm
async def test_another_tier_takes_over_from_a_provider_that_refuses() -> None:
    async with (
        Anvil("standby") as standby,
        LabProvider(standby.url, Terms()) as provider,
        Gateway() as gateway,
    ):
        words = ("nodes", "add", "--kind", "evm")
        seldom_probed = ("--requests-per-day", "1000")
        assert (await gateway.cli(*words, provider.url, "--id", "first", *seldom_probed)).code == 0
        assert (await gateway.cli(*words, standby.url, "--id", "second", "--tier", "2", "--wait")).code == 0
        await gateway.until_serving("first")
        provider.terms = Terms(retry_after=None, requests_per_second=0)
        await until(lambda: all_answered(gateway), what="the other tier answers")


@needs_anvil
@pytest.mark.npm
async def test_another_tier_takes_what_is_beyond_a_providers_rate() -> None:
    async with (
        Anvil("standby") as standby,
        LabProvider(standby.url, Terms()) as provider,
        Gateway() as gateway,
    ):
        words = ("nodes", "add", "--kind", "evm")
        assert (
            await gateway.cli(*words, provider.url, "--id", "first", "--requests-per-second", "5")
        ).code == 0
        assert (await gateway.cli(*words, standby.url, "--id", "second", "--tier", "2", "--wait")).code == 0
        await gateway.until_serving("first")

        async def some_are_refused() -> bool:
            return not await all_answered(gateway, 50)

        await until(some_are_refused, what="the rate is reached")
        await until(lambda: all_answered(gateway, 500), what="all are answered")
