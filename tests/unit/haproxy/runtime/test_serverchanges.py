"""Servers that come, change and go while HAProxy runs."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.haproxy.config.backend.server_names import server_ids
from nodegate.haproxy.runtime.changes import Key, ServerChanges
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import Change, ChangeKind, Server, ServerState
from support.dataplane.haproxy_double import STAT, HaproxyDouble

A = Server(backend="pool_main", name="a", address="192.0.2.1", port=1, weight=1, state=ServerState.READY)
B = replace(A, name="b")


class Rig:
    """Changes of servers, what was refused, and which could not be added."""

    def __init__(self, haproxy: HaproxyDouble) -> None:
        self.haproxy = haproxy
        self.changes = ServerChanges(RuntimeSocket(haproxy.paths.runtime_socket))
        self.failed: set[Key] = set()

    async def do(self, *changes: tuple[ChangeKind, Server]) -> list[str]:
        self.haproxy.said.clear()
        return await self.changes.apply(
            [Change(kind=kind, why="test", server=server) for kind, server in changes], {}, self.failed
        )


@pytest.fixture
def rig(haproxy: HaproxyDouble) -> Rig:
    return Rig(haproxy)


async def test_a_new_server_is_named_before_it_is_there(rig: Rig) -> None:
    rig.haproxy.maps["nodes"] = {}
    named = replace(A, host="n.example:1")
    assert await rig.do((ChangeKind.ADD, named), (ChangeKind.SET_WEIGHT, B)) == []
    assert rig.haproxy.maps["nodes"] == {"n.example:1/main": "a", "n.example:1": "a"}
    verbs = [command.split()[0] + " " + command.split()[1] for command in rig.haproxy.said]
    assert verbs.index("add map") < verbs.index("add server")
    await rig.do((ChangeKind.SET_WEIGHT, B))
    assert rig.haproxy.heard("show map") == []


async def test_a_haproxy_without_a_nodes_map_gets_no_map_entries(rig: Rig) -> None:
    assert await rig.do((ChangeKind.ADD, A)) == []
    assert rig.haproxy.heard("add map") == []


async def test_a_refused_server_is_reported_and_the_others_are_added(rig: Rig) -> None:
    rig.haproxy.replies["add server pool_main/a"] = "[3]: no.\n"
    rig.haproxy.replies["set server pool_main/b weight"] = "[3]: no.\n"
    refused = await rig.do((ChangeKind.ADD, A), (ChangeKind.ADD, B), (ChangeKind.SET_WEIGHT, B))
    assert refused == ["add pool_main/a: no.", "set weight pool_main/b: no."]
    assert rig.failed == {("pool_main", "a")}
    assert len(rig.haproxy.heard("add server")) == 2


async def test_a_server_that_still_has_connections_is_deleted_on_the_second_attempt(rig: Rig) -> None:
    rig.haproxy.replies["del server pool_main/a"] = "[3]: busy.\n"
    rig.haproxy.replies["add server"] = "[3]: no.\n"
    refused = await rig.do(
        (ChangeKind.DELETE, A), (ChangeKind.DELETE, replace(A, name="c")), (ChangeKind.ADD, B)
    )
    assert [text.partition(":")[0] for text in refused] == ["add pool_main/b", "delete pool_main/a"]
    assert rig.failed == {("pool_main", "b")}
    assert [command.rpartition("/")[2] for command in rig.haproxy.heard("del server")] == ["a", "c", "a"]


async def test_adding_servers_has_a_time_budget_and_other_changes_still_apply(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nodegate.haproxy.runtime.changes.ADD_BUDGET", -1.0)
    assert await rig.do((ChangeKind.ADD, A), (ChangeKind.SET_HOST, A), (ChangeKind.SET_WEIGHT, B)) == []
    assert [command for command in rig.haproxy.said if "server" in command] == [
        "set server pool_main/b weight 1"
    ]
    assert rig.failed == set()


async def test_a_server_whose_connections_failed_lately_is_only_taken_out(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HAProxy would crash when a request that it counts no more comes back to it."""
    failed = "pool_main,a,0,,9,1,0,0,0,2,0,plain,\npool_main,b,0,,9,0,0,0,0,2,0,plain,\n"
    rig.haproxy.replies["show stat"] = STAT + failed
    assert await rig.do((ChangeKind.DELETE, A), (ChangeKind.DELETE, B)) == []
    assert "set server pool_main/a state maint" in rig.haproxy.said
    assert rig.haproxy.heard("del server") == ["del server pool_main/b"]
    monkeypatch.setattr("nodegate.haproxy.runtime.changes.DELETE_DELAY", 0.0)
    await rig.do((ChangeKind.DELETE, A))
    assert rig.haproxy.heard("del server") == ["del server pool_main/a"]
    await rig.do((ChangeKind.SET_WEIGHT, A))
    assert rig.haproxy.heard("show stat") == []


async def test_a_node_whose_host_changes_gets_another_id_until_its_former_server_is_gone(rig: Rig) -> None:
    """Otherwise it has its own in all lanes, so that clients stay with it."""
    (own,) = server_ids(["a"]).values()
    rig.changes.ids = {own: A}
    await rig.do((ChangeKind.ADD, replace(A, backend="pool_main:once")))
    assert rig.haproxy.heard("add server")[0].endswith(f" id {own}")
    await rig.do((ChangeKind.SET_HOST, replace(A, host="n.example:1")))
    assert rig.haproxy.heard("add server")[0].endswith(f" id {own + 1}")
    assert {number: server.host for number, server in rig.changes.ids.items()} == {
        own: None,
        own + 1: "n.example:1",
    }
