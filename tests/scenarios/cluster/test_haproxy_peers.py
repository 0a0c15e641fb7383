"""Two real HAProxies as peers, with certificates: they share their counters, and reject untrusted peers."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from nodegate.daemon.cluster.peers_tls import derive_pem
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.firewall.sharing import PeerGateway, Sharing
from nodegate.haproxy.runtime.driver import HaproxyDriver
from nodegate.kinds import adapters
from nodegate.kinds.policies import load_policy
from nodegate.model import Change, ChangeKind, Plan
from nodegate.policy.compiler.pools import compile_policy
from nodegate.settings.sections import Settings
from support import free_port, until
from support.certificates import Authority
from support.cluster.haproxy_peers import show_peers, until_learned

pytestmark = pytest.mark.scenario


class Proxy:
    """One HAProxy with the shipped policy of IRI and the given peers."""

    def __init__(self, sharing: Sharing) -> None:
        self.home = Path(tempfile.mkdtemp(prefix="ngp-"))
        settings = Settings.model_validate(
            {"gateway": {"listen": [f"127.0.0.1:{free_port()}"], "access_log": False}}
        )
        self.driver = HaproxyDriver(settings, self.home)
        self._policy = compile_policy(load_policy("iri").policy)
        self.share(sharing)

    def share(self, sharing: Sharing) -> None:
        guarded = GuardedPools(names={"main": "iri"}, policies={"iri": self._policy}, sharing=sharing)
        self.sharing = sharing
        self.shape = self.driver.static_config({"main": "iri"}, {"main": adapters()["iri"].traffic}, guarded)

    async def reload(self) -> None:
        """Apply the current static config, as a reconciliation does."""
        change = Change(kind=ChangeKind.RELOAD, why="peers", config_hash=self.shape.config_hash)
        running = (await self.driver.running()).routing
        wanted = replace(running, config_hash=self.shape.config_hash, maps=self.shape.maps)
        assert await self.driver.apply(Plan(changes=(change,)), wanted, self.shape) == ()

    async def banned(self) -> set[str]:
        return {ban.client for ban in (await self.driver.firewall.tables()).bans}

    async def until_banned(self, *clients: str) -> None:
        async def holds() -> bool:
            return await self.banned() == set(clients)

        await until(holds, every=0.1, what=f"banned are {clients}")


@asynccontextmanager
async def proxies(*sharings: Sharing) -> AsyncIterator[list[Proxy]]:
    async with AsyncExitStack() as stack:
        found = []
        for sharing in sharings:
            proxy = Proxy(sharing)
            stack.callback(shutil.rmtree, proxy.home, ignore_errors=True)
            stack.push_async_callback(proxy.driver.stop, 0.0)
            await proxy.driver.ensure(proxy.shape)
            found.append(proxy)
        yield found


def pair(folder: Path, *authorities: Authority) -> list[Sharing]:
    """Two peers, each with a certificate from its own CA."""
    places = {name: f"127.0.0.1:{free_port()}" for name in "ab"}
    found = []
    for (name, place), authority in zip(places.items(), authorities, strict=True):
        certificate = folder / f"{name}.pem"
        ca = folder / f"{name}-ca.pem"
        certificate.write_text(authority.issue(name))
        ca.write_text(authority.pem)
        others = tuple(PeerGateway(name=other, address=at) for other, at in places.items() if other != name)
        found.append(
            Sharing(me=name, listen=place, others=others, certificate=str(certificate), ca_file=str(ca))
        )
    return found


async def test_bans_go_over_tls_to_the_peer_and_outlive_reloads(tmp_path: Path) -> None:
    authority = Authority()
    async with proxies(*pair(tmp_path, authority, authority)) as (one, two):
        await one.driver.firewall.ban("192.0.2.1", 600)
        await two.until_banned("192.0.2.1")
        await two.driver.firewall.ban("192.0.2.2", 600)
        await one.until_banned("192.0.2.1", "192.0.2.2")
        for proxy in (one, two):
            await until_learned(proxy.driver.paths.runtime_socket)
        # A third gateway comes: a reload on both, and nobody is let off.
        third = PeerGateway(name="z", address=f"127.0.0.1:{free_port()}")
        for proxy in (one, two):
            proxy.share(replace(proxy.sharing, others=(*proxy.sharing.others, third)))
            await proxy.reload()
        for proxy in (one, two):
            await proxy.until_banned("192.0.2.1", "192.0.2.2")
        assert await two.driver.firewall.unban("192.0.2.1")
        await one.until_banned("192.0.2.2")


async def test_a_peer_with_a_certificate_from_another_ca_shares_nothing(tmp_path: Path) -> None:
    async with proxies(*pair(tmp_path, Authority(), Authority())) as (one, two):
        await one.driver.firewall.ban("192.0.2.1", 600)
        await two.driver.firewall.ban("192.0.2.2", 600)

        async def refused() -> bool:
            text = await show_peers(two.driver.paths.runtime_socket)
            return int(text.split("new_conn=")[1].split()[0]) >= 3

        await until(refused, every=0.2, what="it has tried again and again")
        assert await one.banned() == {"192.0.2.1"}
        assert await two.banned() == {"192.0.2.2"}


async def test_a_rolling_upgrade_reaches_the_derived_certificate_without_a_split(tmp_path: Path) -> None:
    addresses = {name: f"127.0.0.1:{free_port()}" for name in "ab"}
    (pem := tmp_path / "peers.pem").write_bytes(derive_pem(b"secret"))

    def sharing(me: str, other: str, upgraded: str) -> Sharing:
        file = str(pem) if me in upgraded else ""
        others = (PeerGateway(name=other, address=addresses[other], tls=other in upgraded),)
        return Sharing(me=me, listen=addresses[me], others=others, certificate=file, ca_file=file)

    one = Proxy(sharing("a", "b", ""))
    two = Proxy(sharing("b", "a", ""))
    clients = list[str]()
    async with AsyncExitStack() as stack:
        for proxy in (one, two):
            stack.callback(shutil.rmtree, proxy.home, ignore_errors=True)
            stack.push_async_callback(proxy.driver.stop)
            await proxy.driver.ensure(proxy.shape)
        # Gateway a is upgraded; then b is; then a learns of that.
        for proxy, after in (
            (one, sharing("a", "b", "a")),
            (two, sharing("b", "a", "ab")),
            (one, sharing("a", "b", "ab")),
        ):
            proxy.share(after)
            await proxy.reload()
            for each in (one, two):
                await until_learned(each.driver.paths.runtime_socket)
            for source in (one, two):
                clients.append(f"192.0.2.{len(clients) + 1}")
                await source.driver.firewall.ban(clients[-1], 600)
            for each in (one, two):
                await each.until_banned(*clients)


async def test_gateways_share_bans_while_only_some_of_them_forward(tmp_path: Path) -> None:
    authority = Authority()
    clients = list[str]()
    async with proxies(*pair(tmp_path, authority, authority)) as both:
        for upgraded in both:
            upgraded.share(replace(upgraded.sharing, forwards=True))
            await upgraded.reload()
            for source in both:
                await until_learned(source.driver.paths.runtime_socket)
                clients.append(f"192.0.2.{len(clients) + 1}")
                await source.driver.firewall.ban(clients[-1], 600)
            for each in both:
                await each.until_banned(*clients)
