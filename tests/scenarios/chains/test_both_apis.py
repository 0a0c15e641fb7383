"""One declaration of an IOTA node serves its JSON-RPC and its gRPC at one address."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import count
from typing import Any

import aiohttp
import pytest

from nodegate.lab.lab import Lab
from support import TEST_TIMEOUT, free_port, until
from support.daemon.portal_rig import MailServer, portal_toml, submit
from support.gateway import QUICK, Gateway, quick_lab, run
from support.nodes.rebased_pool import rpc

grpc = pytest.importorskip("grpc", reason="needs grpcio: see scripts/setup")
pytestmark = pytest.mark.scenario

LEDGER = "/iota.grpc.v1.ledger_service.LedgerService"
BOTH = QUICK + 'kind = "rebased"\ngrpc = true\ndrain_timeout = 2\n'
OWNER = "you@example.org"
_HOSTS = count(1)


async def pipe(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        while data := await reader.read(65_536):
            writer.write(data)
    writer.close()


@asynccontextmanager
async def machine(lab: Lab, *kinds: str) -> AsyncIterator[str]:
    """Yield a loopback address at whose usual ports these APIs listen."""
    host = f"127.{100 + os.getpid() % 100}.{os.getpid() // 100 % 250}.{next(_HOSTS)}"
    tasks: list[asyncio.Task[None]] = []
    async with AsyncExitStack() as stack:
        for kind in kinds:
            node = await lab.add(kind, name=f"{kind}@{host}")

            async def forward(reader: Any, writer: Any, node: Any = node) -> None:
                inner_reader, inner_writer = await asyncio.open_connection(node.host, node.port)
                stack.callback(writer.close)
                stack.callback(inner_writer.close)
                tasks.extend(
                    map(asyncio.create_task, (pipe(reader, inner_writer), pipe(inner_reader, writer)))
                )

            server = await asyncio.start_server(forward, host, 9000 if kind == "rebased" else 50051)
            stack.callback(server.close)
        yield host
    await asyncio.gather(*tasks)


async def outcomes(gateway: Gateway, **headers: str) -> tuple[bool, bool, bool]:
    """Whether a call succeeds over JSON-RPC, gRPC and gRPC-Web."""
    sent = {name.replace("_", "-"): value for name, value in headers.items()}
    async with (
        aiohttp.ClientSession(headers=sent) as session,
        grpc.aio.insecure_channel(gateway.listen) as channel,
    ):
        async with session.post(gateway.url, json=rpc("iota_getChainIdentifier")) as response:
            is_json = "result" in await response.text()
        call = channel.unary_unary(f"{LEDGER}/GetHealth")(
            b"", timeout=TEST_TIMEOUT, metadata=list(sent.items())
        )
        web = {"content-type": "application/grpc-web+proto"}
        async with session.post(f"{gateway.url}{LEDGER}/GetHealth", data=bytes(5), headers=web) as response:
            is_web = b"grpc-status: 0" in await response.read()
        return is_json, await call.code() is grpc.StatusCode.OK, is_web


async def test_init_finds_both_apis_and_takes_a_node_with_only_grpc_into_the_same_pool() -> None:
    gateway = Gateway(start=False)
    async with (
        quick_lab() as lab,
        machine(lab, "rebased", "rebased-grpc") as both,
        machine(lab, "rebased-grpc") as only_grpc,
        machine(lab, "rebased") as only_json,
        gateway,
    ):
        assert "with gRPC on port 50051" in (await run("check", both)).out
        assert (await run("check", f"http://{both}:9000", "--json")).json["grpc_port"] == 50051
        assert "gRPC" not in (await run("check", only_json)).out
        places = (only_grpc, both, f"{both}:50051", only_json)
        said = await run("init", str(gateway.config), "--force", *(f"--node={each}" for each in places))
        assert said.code == 0, said
        await gateway.start()
        expected = {
            f"{both}-9000": "main",
            f"{only_json}-9000": "main",
            f"{both}-9000.grpc": "main.grpc",
            f"{only_grpc}-50051": "main.grpc",
        }
        await gateway.until_serving(*expected)
        assert {name: row["pool"] for name, row in (await gateway.nodes()).items()} == expected
        assert await outcomes(gateway) == (True, True, True)
        assert set((await gateway.status())["endpoints"].values()) == {gateway.url}


async def test_a_node_is_added_drained_rolled_and_removed_once() -> None:
    async with (
        quick_lab() as lab,
        machine(lab, "rebased", "rebased-grpc") as first,
        machine(lab, "rebased", "rebased-grpc") as second,
        machine(lab, "rebased-grpc") as third,
        Gateway(toml=BOTH) as gateway,
        grpc.aio.insecure_channel(gateway.listen) as channel,
    ):
        assert (await gateway.cli("nodes", "add", first, "--id", "a")).code == 0
        await gateway.until_serving("a", "a.grpc")
        stream = channel.unary_stream(f"{LEDGER}/StreamCheckpoints")(b"")
        await stream.read()
        assert (await gateway.cli("nodes", "add", second, "--id", "b")).code == 0
        await gateway.until_serving("b", "b.grpc")

        assert (await gateway.cli("nodes", "drain", "a", "--wait")).code == 0
        row = (await gateway.nodes())["a.grpc"]
        assert (row["serving"], row["sessions"], stream.done()) == (False, 0, False)
        assert "is the gRPC of 'a'" in (await gateway.cli("nodes", "serve", "a.grpc")).err
        assert (await gateway.cli("nodes", "serve", "a")).code == 0
        await gateway.until_serving("a", "a.grpc")
        assert ".grpc" not in (await gateway.cli("nodes", "export")).out

        rolled = await gateway.cli("nodes", "roll", "--pool", "main", "--run", "true")
        assert (rolled.code, stream.done()) == (0, False), rolled
        await lab.fault(f"rebased-grpc@{second}", "refuse")
        await gateway.until_out("b.grpc")
        assert (
            "main.grpc cannot spare a.grpc" in (await gateway.cli("nodes", "roll", "a", "--run", "true")).err
        )
        assert await outcomes(gateway) == (True, True, True)

        assert (await gateway.cli("nodes", "add", third, "--id", "c", "--wait")).code == 0
        assert (await gateway.cli("nodes", "remove", "a", "--wait")).code == 0
        assert set(await gateway.nodes()) == {"b", "b.grpc", "c"}
        assert not stream.done()
        stream.cancel()


async def test_whatever_closes_json_rpc_to_a_client_closes_grpc_too(tmp_path: Any) -> None:
    async with (
        quick_lab() as lab,
        machine(lab, "rebased", "rebased-grpc") as host,
        Gateway(toml=BOTH) as gateway,
    ):
        await gateway.cli("nodes", "add", host, "--id", "a")
        await gateway.until_serving("a", "a.grpc")

        async def apply(kind: str, text: str) -> None:
            file = tmp_path / "policy.toml"
            file.write_text(f'kind = "{kind}"\n{text}')
            said = await gateway.cli("policy", "apply", str(file), "--yes")
            assert said.code == 0, said

        await apply("rebased", "[client]\nkey_required = true\n")
        secret = (await gateway.api("POST", "/api/v1/keys", {"name": "k", "pools": ["main"]}))["secret"]
        assert await outcomes(gateway) == (False, False, False)
        assert await outcomes(gateway, x_api_key=secret) == (True, True, True)
        await apply("rebased-grpc", "[client]\nmax_subscriptions = 3\n")
        await gateway.restart()
        assert await outcomes(gateway) == (False, False, False)
        await apply("rebased", '[client]\ndenied = ["127.0.0.0/8"]\n')
        assert await outcomes(gateway) == (False, False, False)
        await apply("rebased", "[head.headers.x-origin]\nrequired = true\n")
        assert (await outcomes(gateway), await outcomes(gateway, x_origin="1")) == ((False,) * 3, (True,) * 3)
        await apply("rebased", '[head]\npaths = ["/secret"]\n')
        assert await outcomes(gateway) == (False, False, False)
        await apply("rebased", f'[keys.own]\nhash = "{"ab" * 32}"\nquorum = 2\n')
        assert await outcomes(gateway) == (True, True, True)


async def test_a_label_publishes_nothing_unless_the_pool_asks_and_grpc_must_be_on_the_pools_chain() -> None:
    async with quick_lab() as lab, machine(lab, "rebased", "rebased-grpc") as host, Gateway() as gateway:
        await gateway.cli("nodes", "add", host, "--id", "a", "--label", "grpc=50051")
        await gateway.until_serving("a")
        assert (set(await gateway.nodes()), await outcomes(gateway)) == ({"a"}, (True, False, False))
        await lab.fault(f"rebased-grpc@{host}", "wrong-chain")
        gateway.config.write_text(BOTH)
        assert (await gateway.cli("reload")).code == 0
        await gateway.until_out("a.grpc", "chain")


async def test_volunteers_bring_their_grpc_by_form_and_by_join() -> None:
    pool = Gateway(toml=BOTH, start=False)
    page = f"{pool.url}/join"
    with MailServer() as mails:
        portal = portal_toml(mails.port, f"127.0.0.1:{free_port()}", public_url=page, more='path = "/join"')
        pool.config.write_text(BOTH + portal)
        async with (
            quick_lab() as lab,
            machine(lab, "rebased", "rebased-grpc") as both,
            machine(lab, "rebased-grpc") as only_grpc,
            machine(lab, "rebased", "rebased-grpc") as behind_gateway,
            pool,
            Gateway(toml=BOTH) as volunteer,
        ):
            await pool.start()
            for number, host in enumerate((both, only_grpc)):
                text = await submit(f"{page}/", email=f"{number}{OWNER}", place=host)
                assert "responds correctly" in text
                assert ("gRPC on port 50051" in text) == (host == both)
                await submit((await mails.mail(f"{number}{OWNER}", "Confirm")).link)
            await volunteer.cli("nodes", "add", behind_gateway, "--id", "a")
            await volunteer.until_serving("a", "a.grpc")
            joining = asyncio.create_task(volunteer.cli("join", page, "--email", OWNER))
            await submit((await mails.mail(OWNER, "Confirm")).link)
            assert (await joining).code == 0
            joined = volunteer.listen.replace(":", "-")
            await pool.until_serving(f"{both}-9000.grpc", f"{only_grpc}-50051", joined, f"{joined}.grpc")
            rows = await pool.nodes()
            for name in (joined, f"{both}-9000"):
                companion = rows[f"{name}.grpc"]
                assert (companion["effective_ownership"], companion["owner"]) == (
                    "third-party",
                    rows[name]["owner"],
                )
            for name in (f"{both}-9000", f"{only_grpc}-50051"):
                await pool.intend(name, "drain")

            async def only_the_gateway_serves() -> bool:
                return sum(bool(row["serving"]) for row in (await pool.nodes()).values()) == 2

            await until(only_the_gateway_serves, what="the others are drained")
            assert await outcomes(pool) == (True, True, True)

            await pool.intend(f"{only_grpc}-50051", "serve")
            pool.config.write_text(BOTH.replace("grpc = true", "") + portal)
            assert (await pool.cli("reload")).code == 0
            await pool.until_status(lambda status: len(status["pools"]) == 1, "has no companion")
            assert await outcomes(pool) == (True, False, False)
