"""How a plan is carried out, also by a HAProxy that does not take all of it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path

import pytest

from nodegate.errors import Refused, Unavailable
from nodegate.haproxy.config.caching.generations import PoolSnapshot
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.static_config import StaticConfig
from nodegate.haproxy.runtime.binary import Binary
from nodegate.haproxy.runtime.driver import HaproxyDriver
from nodegate.model import (
    Change,
    ChangeKind,
    Heights,
    Plan,
    PoolView,
    Routing,
    Server,
    ServerState,
    Traffic,
)
from nodegate.model.node_heights import NodeHeight, PoolHeights
from nodegate.settings.sections import Settings
from support.dataplane.guarded import guarded, policy
from support.dataplane.haproxy_double import HaproxyDouble

A = Server(backend="pool_main", name="a", address="192.0.2.1", port=1, weight=1, state=ServerState.READY)
B = replace(A, name="b")
MAP = Change(kind=ChangeKind.SET_MAP, why="test", map_name="routes", entries={"/": "new/0"})
RELOAD = Change(kind=ChangeKind.RELOAD, why="a new pool")


def a_change(kind: ChangeKind, server: Server) -> Change:
    return Change(kind=kind, why="test", server=server)


class Rig:
    """A driver whose HAProxy takes no new configuration."""

    def __init__(self, haproxy: HaproxyDouble) -> None:
        self.haproxy = haproxy
        haproxy.maps["routes"] = {"/": "main/0"}
        state = haproxy.paths.directory.parent
        refusing = Binary(path=Path("/bin/false"), version="2.8.25")
        self.driver = HaproxyDriver(Settings(), state, refusing)
        self.shape = self.driver.static_config(["main"], {})

    async def apply(self, *changes: Change, static: StaticConfig | None = None) -> tuple[str, ...]:
        """The servers that are wanted are those of the changes."""
        self.haproxy.said.clear()
        servers = {(each.server.backend, each.server.name): each.server for each in changes if each.server}
        wanted = Routing(config_hash="", servers=servers, maps={"routes": {"/": "new/0"}})
        return await self.driver.apply(Plan(changes=changes), wanted, static or self.shape)

    def written(self) -> str | None:
        """The configuration for HAProxy's next start, once."""
        file = self.haproxy.paths.config
        text = file.read_text() if file.exists() else None
        file.unlink(missing_ok=True)
        return text


@pytest.fixture
def rig(haproxy: HaproxyDouble) -> Rig:
    return Rig(haproxy)


async def test_the_running_state_is_saved_for_the_next_start_when_it_changes(rig: Rig) -> None:
    rig.haproxy.replies["add server pool_main/b"] = "[3]: no.\n"
    refused = await rig.apply(MAP, a_change(ChangeKind.ADD, A), a_change(ChangeKind.ADD, B))
    assert refused == ("add pool_main/b: no.",)
    assert rig.haproxy.maps["routes"] == {"/": "new/0"}
    text = rig.written() or ""
    assert "server a " in text
    assert "server b " not in text
    assert await rig.apply() == ()
    assert rig.written() is None
    await rig.apply(static=rig.driver.static_config(["main", "more"], {}))
    assert "pool_more" in (rig.written() or "")


async def test_after_a_refused_reload_the_old_configuration_gets_the_changes_that_fit_it(rig: Rig) -> None:
    rig.haproxy.replies["add server pool_new/a"] = "[3]: No such backend.\n"
    rig.haproxy.maps["guard"] = {}
    changes = (
        RELOAD,
        MAP,
        replace(MAP, map_name="guard"),
        a_change(ChangeKind.DELETE, A),
        a_change(ChangeKind.ADD, replace(A, backend="pool_new")),
        a_change(ChangeKind.DELETE, B),
    )
    reload, add = await rig.apply(*changes)
    assert reload.endswith("the last good configuration stays active")
    assert add == "add pool_new/a: No such backend."
    assert (rig.haproxy.maps["routes"], rig.haproxy.maps["guard"]) == ({"/": "new/0"}, {})
    assert rig.haproxy.heard("del server") == ["del server pool_main/b"]  # `a` has no other place yet
    assert rig.written() is None
    await rig.apply(RELOAD, a_change(ChangeKind.ADD, B))
    assert "server b " in (rig.written() or "")


async def test_after_a_rejected_reload_an_haproxy_without_policies_gets_no_first_node(rig: Rig) -> None:
    static = rig.driver.static_config(["main"], {}, guarded(policy()))
    assert len(await rig.apply(RELOAD, a_change(ChangeKind.ADD, A), static=static)) == 1
    assert rig.haproxy.heard("add server") == []


async def test_after_a_rejected_reload_an_old_guard_may_refuse_new_commands(rig: Rig) -> None:
    rig.haproxy.replies["nodegate nodes"] = "Unknown command: 'nodegate'\n"
    pools = {"main": PoolHeights(height=5, block_time=None, nodes=())}
    with pytest.raises(Refused):
        await rig.driver.set_node_heights(pools)
    assert await rig.apply(RELOAD)
    await rig.driver.set_node_heights(pools)


def pool_of(count: int) -> dict[str, PoolHeights]:
    nodes = (
        NodeHeight(server=replace(A, name=f"n{each}"), height=5, preferred=True) for each in range(count)
    )
    return {"main": PoolHeights(height=5, block_time=None, nodes=tuple(nodes))}


async def test_a_pool_that_is_too_large_for_monotonic_reads_is_logged_once(
    rig: Rig, caplog: pytest.LogCaptureFixture
) -> None:
    for count, warnings in ((1000, 0), (1001, 1), (1002, 1)):
        await rig.driver.set_node_heights(pool_of(count))
        assert caplog.text.count("pool main has more than 1000 nodes") == warnings


async def test_a_refused_configuration_is_offered_again_only_after_a_while(
    rig: Rig, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    caplog.set_level("INFO")

    async def offers(shape: StaticConfig | None = None) -> int:
        caplog.clear()
        assert len(await rig.apply(RELOAD, static=shape)) == 1
        return caplog.text.count("reloading HAProxy: a new pool")

    assert [await offers() for _ in range(2)] == [1, 0]
    monkeypatch.setattr("nodegate.haproxy.runtime.driver.RELOAD_RETRY_DELAY", 0.0)
    other = rig.driver.static_config(["main", "more"], {})
    assert [await offers(other) for _ in range(2)] == [1, 1]


async def test_connection_counts_exclude_reserved_ones_and_missing_maps_are_omitted(
    rig: Rig,
) -> None:
    running = await rig.driver.running()
    assert (running.pid, running.connections, running.max_connections) == (7, 4000, 4000)
    assert running.routing.maps == {"routes": {"/": "main/0"}}
    rig.haproxy.replies["show servers state"] = "odd"
    with pytest.raises(Unavailable):
        await rig.driver.running()


async def test_a_changed_policy_is_activated_without_a_reload_and_the_guard_is_updated_last(rig: Rig) -> None:
    iri = guarded(policy())
    await rig.apply(
        static=(shape := rig.driver.static_config(["main"], {"main": Traffic(method_key="command")}, iri))
    )
    rig.haproxy.maps = {name: dict(entries) for name, entries in shape.maps.items()}
    assert await rig.driver.set_policies(iri) == ""
    assert rig.haproxy.heard("prepare map") == []
    rig.haproxy.maps |= {"guard": {}, "limits": {}}  # as an earlier reconciliation leaves them
    assert await rig.driver.set_policies(iri) == ""
    assert [command.split("/")[-1] for command in rig.haproxy.heard("prepare map")] == [
        "limits.map",
        "guard.map",
    ]
    rig.haproxy.maps |= {"guard": {}}
    rig.haproxy.replies["commit map"] = "[3]: no.\n"
    with pytest.raises(Refused, match="set map guard: no"):
        await rig.driver.set_policies(iri)
    assert await rig.driver.set_policies(GuardedPools()) == "the static config changes"


async def test_pool_heights_are_sent_to_haproxy_only_if_it_has_policies(rig: Rig) -> None:
    seen = {"main": PoolSnapshot(view=PoolView(pool="main", height=5), level=True)}

    async def commands_sent(shape: StaticConfig) -> set[str]:
        rig.haproxy.maps = {"guard": {}}
        await rig.apply(static=shape)
        await rig.driver.set_heights({"main": Heights(head=5)})
        await rig.driver.set_pools(seen)
        return {command.split()[1] for command in rig.haproxy.heard("nodegate")}

    assert await commands_sent(rig.shape) == set()
    assert await commands_sent(rig.driver.static_config(["main"], {}, guarded(policy()))) == {
        "heights",
        "seen",
    }


async def test_a_responsive_haproxy_is_adopted(rig: Rig) -> None:
    assert "adopted the running HAProxy, version 2.8.25, process 7" in (await rig.driver.ensure() or "")
    assert await rig.driver.ensure(rig.shape) is None


async def test_gateways_with_one_secret_give_a_node_one_alias_and_keep_it(tmp_path: Path) -> None:
    async def secret() -> bytes:
        return b"shared"

    async def another() -> bytes:
        return b"another"

    async def unknown() -> bytes:
        raise Unavailable("Consul is away")

    async def key_of(name: str, source: Callable[[], Awaitable[bytes]]) -> str:
        driver = HaproxyDriver(Settings(), tmp_path / name, Binary(path=Path("/bin/false"), version="2.8.25"))
        await driver.share_aliases(source)
        return driver.paths.alias_key.read_text() if driver.paths.alias_key.exists() else ""

    shared = await key_of("one", secret)
    assert shared
    assert "shared" not in shared
    assert await key_of("two", secret) == shared
    assert await key_of("two", another) == shared
    assert await key_of("three", unknown) == ""
