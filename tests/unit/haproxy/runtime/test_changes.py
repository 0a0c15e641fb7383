from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.haproxy.runtime.changes import (
    commands_for,
    defer_deletions,
    first_error,
    for_old_config,
    format_error,
    latest_failures,
)
from nodegate.model import Change, ChangeKind, Plan, Routing, Server, ServerState

SERVER = Server(backend="pool_main", name="n", address="192.0.2.1", port=1, weight=1, state=ServerState.READY)
IDS = {"n": 7}


def change(kind: ChangeKind, server: Server | None = SERVER) -> Change:
    return Change(kind=kind, why="test", server=server)


@pytest.mark.parametrize(
    "kind", [kind for kind in ChangeKind if kind not in {ChangeKind.RELOAD, ChangeKind.SET_MAP}]
)
def test_every_change_of_a_server_has_commands_that_name_it(kind: ChangeKind) -> None:
    asked = commands_for(change(kind), {}, IDS)
    assert asked.error is None
    assert asked.commands
    assert all("pool_main/n" in command for command in asked.commands)
    assert first_error(asked, [""] * len(asked.commands)) is None


def test_the_first_refusal_explains_the_others() -> None:
    asked = commands_for(change(ChangeKind.ADD), {}, IDS)
    replies = ["[3]: Already exists a server with the same name in backend.\n", "", "[3]: No such server.\n"]
    assert first_error(asked, replies) == (
        "add pool_main/n: Already exists a server with the same name in backend."
    )


def test_a_delete_that_waits_says_that_it_waits() -> None:
    asked = commands_for(change(ChangeKind.DELETE), {}, IDS)
    refusal = first_error(
        asked, ["", "", "[3]: Server still has connections attached to it, cannot remove it.\n"]
    )
    assert refusal is not None
    assert "still has connections" in refusal
    assert "will be retried" in refusal


def test_an_unsafe_server_is_refused_without_a_command() -> None:
    unsafe = Server(
        backend="pool_main", name="n", address="node.example", port=1, weight=1, state=ServerState.READY
    )
    asked = commands_for(change(ChangeKind.ADD, unsafe), {}, IDS)
    assert asked.commands == ()
    fault = first_error(asked, [])
    assert fault is not None
    assert fault.startswith("add pool_main/n: ")
    assert first_error(commands_for(change(ChangeKind.ADD, None), {}, IDS), []) == "add: no server is named"


def test_sentences_name_what_was_to_be_done() -> None:
    map_change = Change(kind=ChangeKind.SET_MAP, why="test", map_name="routes", entries={})
    assert format_error(map_change, "no") == "set map routes: no"
    assert format_error(Change(kind=ChangeKind.RELOAD, why="test"), "no") == "reload: no"


def test_an_haproxy_that_rejected_a_new_config_keeps_its_servers_old_names() -> None:
    known = {("pool_main", "n"): SERVER}
    named = replace(SERVER, host="n.example:1")
    other = replace(SERVER, name="new", host="new.example:1")
    changes = (
        change(ChangeKind.SET_HOST, named),
        change(ChangeKind.SET_WEIGHT, named),
        change(ChangeKind.ADD, other),
    )
    wanted = Routing(config_hash="s", servers={("pool_main", "n"): named, ("pool_main", "new"): other})
    plan, outcome = for_old_config(Plan(changes=changes), wanted, known)
    assert [(item.kind, item.server and item.server.host) for item in plan.changes] == [
        (ChangeKind.SET_WEIGHT, None),
        (ChangeKind.ADD, None),
    ]
    assert {server.host for server in outcome.servers.values()} == {None}


def test_a_moved_node_gets_its_new_host_even_while_haproxy_runs_the_old_config() -> None:
    moved = replace(SERVER, host="moved.example:1")
    known = {("pool_main", "n"): replace(SERVER, host="n.example:1")}
    wanted = Routing(config_hash="s", servers={("pool_main", "n"): moved})
    plan = Plan(changes=(change(ChangeKind.SET_HOST, moved),))
    assert for_old_config(plan, wanted, known) == (plan, wanted)


def test_an_haproxy_that_rejected_a_new_config_keeps_its_policies() -> None:
    maps = [
        Change(kind=ChangeKind.SET_MAP, why="test", map_name=name, entries={}) for name in ("routes", "guard")
    ]
    plan, _ = for_old_config(Plan(changes=tuple(maps)), Routing(config_hash="s"), {})
    assert plan.changes == (maps[0],)


def test_a_server_that_is_not_to_go_yet_is_only_taken_out_and_none_of_its_name_comes() -> None:
    other = replace(SERVER, name="other")
    changes = [
        change(ChangeKind.DELETE),
        change(ChangeKind.ADD),
        change(ChangeKind.ADD, other),
        change(ChangeKind.ADD, None),
    ]
    out, *rest = defer_deletions(changes, {("pool_main", "n")})
    assert (out.kind, out.server) == (ChangeKind.SET_STATE, replace(SERVER, state=ServerState.MAINT))
    assert rest == changes[2:]


def test_the_time_since_the_last_failure_resets_with_each_failure() -> None:
    place = ("pool_main", "a")
    first = latest_failures({}, {place: 1}, 10.0)
    assert first == {place: (1, 10.0)}
    assert latest_failures(first, {place: 1}, 11.0) == first
    assert latest_failures(first, {place: 2}, 11.0) == {place: (2, 11.0)}
    assert latest_failures(first, {}, 11.0) == {}
