"""Owners' gateways join a pool with `nodegate join`."""

from __future__ import annotations

import asyncio
import json
import re
import shlex
import signal
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from tempfile import TemporaryFile
from typing import Any

import aiohttp
import pytest

from nodegate.cli.setup.membership import join_chosen, leave_former
from nodegate.cli.shared.options import DaemonOptions
from nodegate.host.setup.answers import Answers
from support import free_port, until
from support.cluster.consul import ConsulAgent
from support.cluster.gateways import members, running
from support.daemon.portal_rig import MailServer, portal_toml, submit
from support.daemon.starting import start
from support.gateway import STEADY, Gateway, Said, calm_lab, poll, run
from support.manual import Page

pytestmark = pytest.mark.scenario

OWNER = "you@example.org"
GAS_PRICE = {"jsonrpc": "2.0", "id": 1, "method": "iotax_getReferenceGasPrice", "params": []}
TIP_SELECTION = {"command": "getTransactionsToApprove", "depth": 3}
BALANCE = {"command": "getBalances", "addresses": ["A" * 81], "threshold": 100}


@pytest.fixture
def mails() -> Iterator[MailServer]:
    with MailServer() as server:
        yield server


@dataclass
class Pool:
    """Adds the registration page to a gateway that has not started yet."""

    gateway: Gateway
    mails: MailServer

    def __post_init__(self) -> None:
        self.page = f"{self.gateway.url}/join"
        portal = portal_toml(
            self.mails.port, f"127.0.0.1:{free_port()}", public_url=self.page, more='path = "/join"'
        )
        self.gateway.config.write_text(self.gateway.config.read_text() + portal)

    async def confirmed(self, volunteer: Gateway, arguments: Sequence[str], email: str = OWNER) -> Said:
        """Run a join, and follow the link in its mail."""
        await volunteer.until_serving(*await volunteer.nodes())
        mail = asyncio.create_task(self.mails.mail(email, "Confirm", after=len(self.mails.mails)))
        command = asyncio.create_task(volunteer.cli(*arguments))
        await asyncio.wait((mail, command), return_when=asyncio.FIRST_COMPLETED)
        assert not command.done(), command.result()
        assert "My nodes" in await submit(mail.result().link)
        said = await command
        assert said.code == 0, said
        return said

    async def states(self) -> list[str]:
        return [
            row["state"] for row in (await self.gateway.api("GET", "/api/v1/registrations"))["registrations"]
        ]


async def call(url: str, body: object, wallet: int = 1) -> tuple[int, Any]:
    connector = aiohttp.TCPConnector(local_addr=(f"127.99.0.{wallet}", 0))
    async with (
        aiohttp.ClientSession(connector=connector, headers={"X-IOTA-API-Version": "1"}) as session,
        session.post(url, json=body) as response,
    ):
        return response.status, await response.json(content_type=None)


async def key_states(volunteer: Gateway) -> list[str]:
    return sorted(row["state"] for row in (await volunteer.api("GET", "/api/v1/keys"))["keys"])


def node_id(volunteer: Gateway) -> str:
    return volunteer.listen.replace(":", "-")


def secret_of(volunteer: Gateway, pool: Gateway) -> str:
    [file] = pool.state.rglob(node_id(volunteer))
    return file.read_text().strip()


@pytest.fixture
def consul() -> Iterator[ConsulAgent]:
    with ConsulAgent() as agent:
        yield agent


async def test_the_owner_of_a_restored_node_learns_what_wallets_would_see(mails: MailServer) -> None:
    pool = Pool(Gateway(toml='[pools.main]\nkind = "rebased"\n', start=False), mails)
    async with calm_lab() as lab:
        restored, rebuilt, unindexed = await lab.start(3, "rebased")
        for node, fault in ((restored, "restored-bare"), (rebuilt, "restored"), (unindexed, "no-indexes")):
            await lab.fault(node.id, fault)
        volunteer = Gateway([restored], start=False)
        async with running(volunteer, pool.gateway):
            await volunteer.until_node(restored.id, lambda row: row["has_state_index"] is False, "is tested")
            joined = await pool.confirmed(volunteer, ("join", pool.page, "--email", OWNER))
            shown = await volunteer.cli("nodes", "show", restored.id)
            # The pool's own test passes through the volunteer's firewall.
            await pool.gateway.until_node(
                node_id(volunteer), lambda row: row["has_state_index"] is False, "is tested"
            )
        checked = await run("check", restored.url)
        assert checked.code == 0
        for text in (joined.err, shown.out, checked.out):
            assert re.search("too low, or 0.*Upgrade to iota-node 1.36", " ".join(text.split()))
        assert "state index" not in (await run("check", rebuilt.url)).out
        assert json.loads((await run("check", rebuilt.url, "--json")).out)["has_state_index"] is True
        assert "enable-jsonrpc-api" in (await run("check", unindexed.url)).out


async def test_the_guide_leads_into_a_pool_of_three_gateways_and_out_again(
    mails: MailServer, consul: ConsulAgent
) -> None:
    gateways = members(
        "abc", f'[pools.main]\nkind = "rebased"\n[registry]\nurl = "{consul.url}"\n[probe]\ntimeout = 5.0\n'
    )
    pool = Pool(gateways[0], mails)
    volunteer = Gateway(start=False)
    volunteer.config.unlink()
    async with calm_lab() as lab:
        [node] = await lab.start(1, "rebased")
        places = {"http://127.0.0.1:9000": node.url, "https://pool.example.org/join": pool.page}
        guide = Page.read("guides/join-a-pool.md").replace(places | {"nodegate.toml": str(volunteer.config)})
        init, install, join, status, change, rotate, leave = (
            shlex.split(line.removeprefix("sudo "))[1:] for line in guide.commands()
        )
        assert (await run(*init)).code == 0
        assert install == ["install", str(volunteer.config)]  # it needs systemd, so `up` runs that file here
        async with running(volunteer, *gateways):
            said = await pool.confirmed(volunteer, join)
            assert said.err.splitlines()[1:4] == guide.blocks("text")[0].splitlines()[1:4]
            name = node_id(volunteer)
            for gateway in gateways:
                await gateway.until_serving(name)
                assert "result" in (await call(gateway.url, GAS_PRICE))[1]
                assert (await gateway.nodes())[name]["ownership"] == "third-party"
            assert re.search(rf"{pool.page} +main +100/s", (await volunteer.cli(*status)).out)

            assert "Already a member" in (await volunteer.cli(*change)).err
            assert (await key_states(volunteer), await pool.states()) == (["active"], ["active"])
            for gateway in gateways:
                await gateway.until_node(
                    name, lambda row: row["provider"]["requests_per_second"] == 30, "is limited"
                )

            assert "is on the gateway a (127.0.0.1)" in (await gateways[1].cli("registrations", "list")).err

            [membership] = (await volunteer.status())["memberships"]
            issued = await volunteer.api("POST", f"/api/v1/keys/{membership['key']}/rotate")
            assert issued["key"]["previous_expires_at"]
            await until(
                lambda: secret_of(volunteer, pool.gateway) == issued["secret"], what="the pool has it"
            )
            secret = (await volunteer.cli(*rotate[:-1], membership["key"], "--grace", "1s")).out.strip()
            for gateway in gateways:
                await until(lambda g=gateway: secret_of(volunteer, g) == secret, what="it has the new secret")

            async def only_the_new_secret_works() -> bool:
                return not (await volunteer.api("GET", f"/api/v1/keys/{membership['key']}"))[
                    "previous_expires_at"
                ]

            await until(only_the_new_secret_works, what="the grace period is over")

            async def all_use_the_new_secret() -> bool:
                """On a busy machine, HAProxy may get it after so short a grace period."""
                return all(["result" in (await call(each.url, GAS_PRICE))[1] for each in gateways])

            await poll(all_use_the_new_secret, what="all gateways reach the volunteer")

            shown = [said.err, *(mail.text for mail in mails.mails)]
            shown.append(str(await pool.gateway.api("GET", "/api/v1/registrations")))
            for gateway in (volunteer, *gateways):
                shown += [
                    gateway.log,
                    str(await gateway.nodes()),
                    str(await gateway.api("GET", "/api/v1/events")),
                ]
                shown += [file.read_text() for file in gateway.state.rglob("*.log")]
            assert secret not in "".join(shown)

            assert (await call(f"{volunteer.url}/{secret}", GAS_PRICE))[0] == 200
            assert (await volunteer.cli(*leave)).err == f"Left {pool.page}. Its key is revoked.\n"
            assert (await call(f"{volunteer.url}/{secret}", GAS_PRICE))[0] == 401
            assert await pool.states() == ["left"]
            assert (await volunteer.status())["memberships"] == []


async def test_all_wallets_are_served_within_each_owners_allowlist_and_capacity(mails: MailServer) -> None:
    closed = 'kind = "iri"\n[methods.getTransactionsToApprove]\ndeny = true\n'
    pool = Pool(Gateway(toml=f'{STEADY}kind = "iri"\n', start=False), mails)
    async with calm_lab(walk=0.0) as lab:
        nodes = await lab.start(3)
        large = Gateway(nodes[:1], toml=STEADY, start=False)
        strict, small = (Gateway([node], toml=STEADY, policy=closed, start=False) for node in nodes[1:])
        capacities = {large: 1000, strict: 1000, small: 10}

        async def join(volunteer: Gateway) -> None:
            email = f"{node_id(volunteer)}@example.org"
            arguments = ("join", pool.page, "--email", email, "--capacity", str(capacities[volunteer]))
            await pool.confirmed(volunteer, arguments, email)
            await pool.gateway.until_serving(node_id(volunteer))

        async def statuses(body: object) -> set[int]:
            return {(await call(pool.gateway.url, body, wallet))[0] for wallet in range(1, 151)}

        async with running(pool.gateway, *capacities):
            await join(strict)
            status, refusal = await call(pool.gateway.url, TIP_SELECTION)
            assert (status, "method-denied" in refusal["error"]) == (403, True)

            await asyncio.gather(join(large), join(small))
            assert await statuses(TIP_SELECTION) == {200}
            assert [node.requests["getTransactionsToApprove"] for node in nodes] == [150, 0, 0]

            started = asyncio.get_running_loop().time()
            assert await statuses(BALANCE) == {200}
            assert nodes[2].requests["getBalances"] <= 10 * (asyncio.get_running_loop().time() - started + 2)

            # Enough strikes to ban any other key.
            keyed = f"{large.url}/{secret_of(large, pool.gateway)}"
            assert {(await call(keyed, []))[0] for _ in range(110)} == {400}
            assert (await call(keyed, BALANCE))[0] == 200

            [membership] = (await strict.status())["memberships"]
            await strict.api("DELETE", f"/api/v1/keys/{membership['key']}")
            assert await statuses(BALANCE) == {200}

            # Without its daemon, the pool keeps sending calls to a volunteer that is gone.
            await pool.gateway.terminate()
            assert (await small.cli("down")).code == 0
            assert await statuses(TIP_SELECTION) == {200}
            await pool.gateway.start()

            # The tip selections have used more than the new limit.
            email = f"{node_id(large)}@example.org"
            assert (await large.cli("join", pool.page, "--email", email, "--capacity", "10")).code == 0


async def test_a_join_that_fails_leaves_no_key_and_no_registration(mails: MailServer) -> None:
    pool = Pool(Gateway(toml=f'{STEADY}kind = "hornet"\n', start=False), mails)
    async with calm_lab() as lab:
        [node] = await lab.start(1, "hornet")
        volunteer = Gateway([node], toml=STEADY, start=False)
        trusting = Gateway([node], toml=STEADY, start=False, trusted=True)
        closed = f"http://127.0.0.1:{free_port()}"
        async with running(pool.gateway, volunteer, trusting):
            for gateway in (volunteer, trusting):
                await gateway.until_serving(node.id)
            for arguments, message in (
                ([closed], f"cannot reach {closed}"),
                ([pool.gateway.url], "is not a registration page"),
                ([pool.page, "--url", closed], "The pool cannot reach your gateway: connection refused"),
                ([pool.page, "--url", node.url], "does not confirm the pool's key"),
                ([pool.page, "--url", trusting.url], "refuses the pool's key (rule key-unknown)"),
                ([pool.page, "--wait", "0.1s"], "no confirmation arrived"),
            ):
                said = await volunteer.cli("join", *arguments, "--email", "other@example.org")
                assert (said.code > 0, message in said.err) == (True, True), said

            with TemporaryFile() as output:
                command = ("join", pool.page, "--email", OWNER, "--state", str(volunteer.state))
                process = await start(*command, stdout=output, stderr=output)
                try:
                    await until(pool.states, what="the pool has the registration")
                    [key] = (await volunteer.status())["memberships"]
                    assert (await volunteer.api("GET", f"/api/v1/keys/{key['key']}"))["expires_at"]
                finally:
                    process.send_signal(signal.SIGTERM)
                    await process.wait()
            assert (set(await key_states(volunteer)), await pool.states()) == ({"revoked"}, [])

            refused = await submit(f"{pool.page}/", email=OWNER, place=volunteer.url)
            assert "This is a nodegate" in refused
            assert f"nodegate join {pool.page} --email" in refused
            assert "works well" in await submit(f"{pool.page}/", email=OWNER, place=trusting.url)


async def test_setup_gives_the_pool_a_changed_domain_and_leaves_a_withdrawn_pool(
    mails: MailServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(signal, "signal", lambda *_: None)  # only the main thread may call it
    pool = Pool(Gateway(toml=f'{STEADY}kind = "iri"\n', start=False), mails)
    async with calm_lab() as lab:
        volunteer = Gateway(await lab.start(1), toml=STEADY, start=False)
        options = DaemonOptions(state=volunteer.state)
        answers = Answers(domain="node.example.org", email=OWNER, pool=pool.page)

        async def join_at(url: str, *, needs_confirmation: bool) -> None:
            sent = len(mails.mails)
            step = asyncio.create_task(asyncio.to_thread(join_chosen, answers, answers, url, options))
            if needs_confirmation:
                await submit((await mails.mail(OWNER, "Confirm", after=sent)).link)
            assert await step is None

        async with running(pool.gateway, volunteer):
            await volunteer.until_serving(*await volunteer.nodes())
            await join_at(f"{volunteer.url}/", needs_confirmation=True)
            await join_at(f"{volunteer.url}/", needs_confirmation=False)
            assert await pool.states() == ["active"]
            await join_at(volunteer.url.replace("127.0.0.1", "localhost"), needs_confirmation=True)
            assert await pool.states() == ["removed", "active"]

            for _ in range(2):
                await asyncio.to_thread(leave_former, answers, options)
                assert (await volunteer.status())["memberships"] == []


async def test_a_member_moves_and_leaves_from_addresses_that_the_pool_does_not_know(
    mails: MailServer,
) -> None:
    pool = Pool(Gateway(toml=f'{STEADY}kind = "iri"\n', start=False), mails)
    async with calm_lab() as lab:
        volunteer = Gateway(await lab.start(1), toml=STEADY, start=False)

        async def move() -> None:
            await volunteer.down()
            volunteer.listen = f"127.0.0.1:{free_port()}"
            await volunteer.start()

        async with running(pool.gateway, volunteer):
            await pool.confirmed(volunteer, ("join", pool.page, "--email", OWNER))
            await move()
            await pool.confirmed(
                volunteer, ("join", pool.page, "--email", "new@example.org"), "new@example.org"
            )
            assert await pool.states() == ["removed", "active"]

            await pool.gateway.terminate()
            [membership] = (await volunteer.status())["memberships"]
            said = await volunteer.cli("keys", "rotate", membership["key"])
            assert (said.code > 0, said.out, "would be out of the pool" in said.err) == (True, "", True)
            await volunteer.api("POST", f"/api/v1/keys/{membership['key']}/rotate", expect=409)
            await pool.gateway.start()

            await move()
            assert (await volunteer.cli("leave")).err == f"Left {pool.page}. Its key is revoked.\n"
            assert await pool.states() == ["removed", "left"]
