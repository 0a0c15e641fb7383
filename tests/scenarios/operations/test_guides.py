"""Follows the how-to guides for a single gateway: their configuration and commands, with the test's own addresses.

The guides that need systemd are in `test_tutorial.py`.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager

import pytest

from nodegate.lab.evm.rpc_provider import LabProvider, Terms
from support import until
from support.gateway import Declared, Gateway, ids, quick_lab
from support.manual import Page
from support.nodes.anvil import Anvil, ask, needs_anvil
from support.shell import GATEWAY_URL, Operator

pytestmark = pytest.mark.scenario

CONFIG = "[probe]\ninterval = 0.25\ntimeout = 5.0\n"
"""The defaults, but with frequent probes that tolerate a busy machine."""
PROVIDER_URL = "https://mainnet.example.org/v3"
NODE_URLS = [f"http://192.0.2.{number}:8545" for number in (1, 2, 3)]


@asynccontextmanager
async def operating(nodes: Iterable[Declared] = (), toml: str = "") -> AsyncIterator[Operator]:
    """A gateway with the built-in policy, whose nodes serve."""
    nodes = list(nodes)
    async with Gateway(nodes, toml=CONFIG + toml) as gateway:
        await gateway.until_serving(*ids(nodes))
        yield Operator(gateway)


@pytest.fixture
async def operator() -> AsyncIterator[Operator]:
    """A gateway with two simulated EVM nodes."""
    async with quick_lab() as lab, operating(await lab.start(2, "evm")) as operator:
        yield operator


@pytest.mark.npm
@needs_anvil
async def test_multiple_chains() -> None:
    async with Anvil("a", chain_id=1) as ethereum, Anvil("b", chain_id=8453) as base, operating() as operator:
        page = Page.read("guides/multiple-chains.md").replace(
            {NODE_URLS[0]: ethereum.url, NODE_URLS[1]: base.url}
        )
        operator.configure(*page.blocks("toml"))
        reload, list_nodes, *requests = page.commands()
        await operator.run(reload, list_nodes)
        responses = re.findall(r'\{"jsonrpc".*"result".*\}', page.text)
        assert len(responses) == 2
        for request, response in zip(requests, responses, strict=True):
            await operator.until_output(request, response)
        assert (await operator.call("eth_chainId", path="/other"))[0] == 404


@pytest.mark.parametrize("outage", ["stopped", "drained"])
async def test_fallback_provider(outage: str) -> None:
    terms = Terms(requests_per_second=25)
    async with quick_lab() as lab:
        own, remote = await lab.start(2, "evm")
        async with LabProvider(remote.url, terms) as provider, operating([own]) as operator:
            page = Page.read("guides/fallback-provider.md").replace(
                {PROVIDER_URL: provider.url.removesuffix(f"/{terms.key}")}
            )
            reload, list_nodes, request, *_ = page.commands()
            operator.write("provider.key", f"{terms.key}\n")
            operator.configure(*page.blocks("toml"))
            await operator.run(reload)
            await operator.until_output(list_nodes, "standby")
            await operator.gateway.until_node("provider", lambda row: row["status"] == "up", "is up")
            await operator.until_output(request, f"x-nodegate-node: {own.id}")

            if outage == "stopped":
                await lab.fault(own.id, "refuse")
            else:
                await operator.run(f"nodegate nodes drain {own.id} --yes")
            await operator.until_output(request, "x-nodegate-node: provider")
            costs = await operator.run(*page.section("Costs").commands())
            assert "EUR" in costs
            assert "of 100,000 a day" in costs


async def test_api_keys(operator: Operator) -> None:
    page = Page.read("guides/api-keys.md").replace({"https://rpc.example.org": operator.gateway.url})
    add, reload, with_key, without_key = page.section("Issue a key").commands()
    secret = (await operator.run(add)).strip()
    with_key = re.sub(r"ngk_\w+", secret, with_key)
    assert " 200 " in await operator.run(without_key)
    operator.configure(*page.section("Issue a key").blocks("toml"))
    await operator.run(reload)
    await operator.until_output(without_key, "x-nodegate-rule: key-required")
    assert '"result":"0x539"' in await operator.run(with_key)

    # The calls with which MetaMask checks a new RPC URL and shows an account, from the extension's origin.
    await operator.run(*page.section("Restrict a key").commands())
    wallet = {"path": f"/{secret}", "Origin": "chrome-extension://wallet"}
    for call in (
        ("eth_chainId",),
        ("net_version",),
        ("eth_blockNumber",),
        ("eth_getBalance", f"0x{1:040}", "latest"),
    ):
        assert "result" in (await operator.call(*call, **wallet))[1]
    await operator.until_output(with_key.replace("eth_chainId", "web3_clientVersion"), "key-method")

    async def is_rate_limited() -> bool:
        calls = (operator.call("eth_feeHistory", "0x400", "latest", [], **wallet) for _ in range(5))
        return 429 in [status for status, _ in await asyncio.gather(*calls)]

    await until(is_rate_limited, what="the key exceeds its rate limit")

    billing = Page.read("guides/billing.md")
    bill = await operator.run(*billing.section("Bill a month").commands())
    assert billing.section("Bill a month").blocks("text")[0].splitlines()[0] in bill
    by_key, by_pool = billing.section("Other reports").commands()
    await operator.run(by_key)
    await operator.until_output(by_pool, "main")
    await operator.run(*page.section("Rotate and revoke").commands())
    await operator.until_output(with_key, " 401 ")


@pytest.mark.parametrize(
    ("example", "curl_options"),
    [
        pytest.param(0, "-H 'CF-Connecting-IP: 203.0.113.9'", id="cloudflare"),
        pytest.param(1, "-H 'X-Forwarded-For: 198.51.100.1, 203.0.113.9'", id="http"),
        pytest.param(2, "", id="proxy-protocol"),
    ],
)
async def test_behind_a_proxy(operator: Operator, example: int, curl_options: str) -> None:
    networks = dict.fromkeys(("173.245.48.0/20", "10.0.0.0/24", "10.0.1.0/24"), "127.0.0.1/32")
    page = Page.read("guides/behind-a-proxy.md").replace(networks)
    reload, clients = page.commands()
    operator.configure(page.blocks("toml")[example])
    await operator.run(reload)
    body = '{"jsonrpc":"2.0","id":1,"method":"eth_chainId"}'

    async def is_listed() -> bool:
        if curl_options:
            await operator.run(f"curl -s {GATEWAY_URL}/ {curl_options} --json '{body}'")
        else:
            host, port = operator.gateway.listen.split(":")
            reader, writer = await asyncio.open_connection(host, port)
            writer.write(
                f"PROXY TCP4 203.0.113.9 {host} 40000 {port}\r\nPOST / HTTP/1.1\r\nHost: {host}\r\n"
                f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
            )
            await reader.readline()
            writer.close()
        return "203.0.113.9" in await operator.run(clients)

    await until(is_listed, what="the client's own address is listed", every=0.3)


@pytest.mark.npm
@needs_anvil
async def test_allow_a_method() -> None:
    page = Page.read("guides/firewall.md").section("Allow one more method")
    export, apply, request = page.commands()
    async with Anvil("node") as node, operating([node]) as operator:
        await ask(node, [("anvil_mine", 3)])
        assert "method-unknown" in await operator.run(export, request)
        operator.write("policy.toml", *page.blocks("toml"))
        await operator.run(apply)
        await operator.until_output(request, '"result":[]')
        assert "range-size" in await operator.run(request.replace('"0x2"', '"0x200"'))


@pytest.mark.npm
@needs_anvil
async def test_caching_for_indexers() -> None:
    page = Page.read("guides/caching.md")
    reload, request, statistics, purge = page.commands()
    size, _relaxed, policy, _shared = page.blocks("toml")
    async with Anvil("node") as node:
        await ask(node, [("anvil_mine", 100)])  # block 1 is then finalized
        async with operating([node]) as operator:
            operator.configure(size)
            assert "x-cache: hit" not in await operator.run(reload, request)
            await operator.until_output(request, "x-cache: hit")
            await operator.until_output(statistics, "%")
            assert "x-cache: hit" not in await operator.run(f"{request} -H 'Cache-Control: no-cache'")
            operator.write("policy.toml", policy)
            await operator.run(purge, "nodegate policy apply policy.toml")


async def test_firewall(operator: Operator) -> None:
    page = Page.read("guides/firewall.md").replace({"/var/lib/nodegate": str(operator.gateway.state)})
    export, *apply, request = page.section("Change the policy").commands()
    assert "method-denied" not in await operator.run(export, request)
    operator.write("policy.toml", *page.section("Change the policy").blocks("toml"))
    await operator.run(*apply)
    await operator.until_output(request, "method-denied")
    await operator.run(*page.section("Test a policy").commands())

    clients, ban, unban = page.section("Ban a client").commands()
    assert "203.0.113.5" in await operator.run(ban, clients)
    assert "203.0.113.5" not in await operator.run(unban, clients)

    await operator.run(*page.section("History and rollback").commands())
    assert "method-denied" not in await operator.run(request)


async def test_add_drain_and_remove_nodes() -> None:
    async with quick_lab() as lab:
        first, added = await lab.start(2, "evm")
        page = Page.read("guides/nodes.md").replace({NODE_URLS[2]: added.url})
        *commands, remove = page.commands()
        async with operating([first]) as operator:
            await operator.run(*commands)
            await operator.gateway.until_node(
                "eu-3",
                lambda row: row["serving"] and (row["weight"], row["labels"]) == (50, {"region": "eu"}),
                "serves",
            )
            await operator.run(remove)

            async def is_removed() -> bool:
                return list(await operator.gateway.nodes()) == [first.id]

            await until(is_removed)


async def test_migrate_from_nginx() -> None:
    rest_of_file = """
        upstream geth_ws { server 192.0.2.1:8546; }
        server {
            listen 443 ssl;
            server_name rpc.example.org;
            location / { proxy_pass http://geth; }
        }"""
    async with quick_lab() as lab, operating() as operator:
        nodes = await lab.start(3, "evm")
        addresses = {
            old.removeprefix("http://"): node.url.removeprefix("http://")
            for old, node in zip(NODE_URLS, nodes, strict=True)
        }
        section = Page.read("guides/migrate.md").section("From nginx")
        page = section.replace({**addresses, "/etc/nginx/conf.d/": ""})
        operator.write("rpc.conf", page.blocks("nginx")[0] + rest_of_file)
        *commands, request = page.commands()
        await operator.run(*commands)
        await operator.until_output(request, '"result":"0x')
        imported = {
            row["url"]: (row["weight"], row["tier"]) for row in (await operator.gateway.nodes()).values()
        }
        assert [imported.pop(node.url) for node in nodes] == [(2, 1), (1, 1), (1, 2)]
        assert not imported


@pytest.mark.npm
@needs_anvil
async def test_migrate_from_erpc(monkeypatch: pytest.MonkeyPatch) -> None:
    terms = Terms()
    monkeypatch.setenv("PROVIDER_KEY", terms.key)
    async with (
        Anvil("a", chain_id=1) as ethereum,
        Anvil("b", chain_id=8453) as base,
        LabProvider(ethereum.url, terms) as provider,
    ):
        section = Page.read("guides/migrate.md").section("From eRPC")
        page = section.replace(
            {
                NODE_URLS[0]: ethereum.url,
                NODE_URLS[1]: base.url,
                PROVIDER_URL: provider.url.removesuffix(f"/{terms.key}"),
            }
        )
        async with operating(toml=page.blocks("toml")[0]) as operator:
            operator.write("erpc.yaml", *page.blocks("yaml"))
            import_nodes, list_nodes, request = page.commands()
            assert json.loads(await operator.run(f"{import_nodes} --json"))["left_out"] == []
            await operator.run(list_nodes)
            await operator.until_output(request, '"result":"0x1"')
            await operator.until_output(request.replace("/evm/1", "/evm/8453"), '"result":"0x2105"')
            fallback = await operator.gateway.until_node(
                "provider", lambda row: row["status"] == "up", "is up"
            )
            assert (fallback["pool"], fallback["tier"]) == ("chain-1", 2)
            assert terms.key not in json.dumps(fallback)
