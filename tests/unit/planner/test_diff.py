from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from nodegate.model import ChangeKind, Routing, ServerState
from nodegate.planner.diff import applied, diff

Build = Callable[..., Any]


def routing(*servers: Any, config_hash: str = "s", maps: dict[str, dict[str, str]] | None = None) -> Routing:
    return Routing(
        config_hash=config_hash, servers={(s.backend, s.name): s for s in servers}, maps=maps or {}
    )


def kinds(running: Routing, wanted: Routing) -> list[str]:
    return [
        f"{change.kind} {change.server.name if change.server else change.map_name or ''}".strip()
        for change in diff(running, wanted)
    ]


def test_nothing_differs_nothing_changes(server: Build) -> None:
    one = routing(server(), maps={"m": {"/": "main"}})
    assert diff(one, routing(server(), maps={"m": {"/": "main"}})) == ()


def test_fields_that_haproxy_only_reports_are_not_differences(server: Build) -> None:
    assert diff(routing(server(sessions=4, marked_down=True)), routing(server())) == ()


@pytest.mark.parametrize(
    ("fields", "kind", "why"),
    [
        ({"address": "192.0.2.9"}, "set address", "192.0.2.1:14265 → 192.0.2.9:14265"),
        ({"port": 1}, "set address", "192.0.2.1:14265 → 192.0.2.1:1"),
        ({"address": "2001:db8::1"}, "set address", "192.0.2.1:14265 → [2001:db8::1]:14265"),
        ({"weight": 10}, "set weight", "weight 100 → 10"),
        ({"maxconn": 5}, "set maxconn", "maxconn unlimited → 5"),
        ({"state": ServerState.MAINT}, "set state", "ready → maint"),
    ],
)
def test_each_difference_is_one_change_with_its_numbers(
    server: Build, fields: dict[str, Any], kind: str, why: str
) -> None:
    (change,) = diff(routing(server()), routing(server(**fields)))
    assert (str(change.kind), change.why) == (kind, why)
    assert change.server == server(**fields)


def test_the_order_never_lets_capacity_dip(server: Build) -> None:
    running = routing(
        server("gone", state=ServerState.DRAIN),
        server("sick"),
        server("well", state=ServerState.MAINT, weight=1),
        server("same"),
        maps={"m": {}},
    )
    wanted = routing(
        server("new"),
        server("sick", state=ServerState.MAINT),
        server("well"),
        server("same"),
        config_hash="other",
        maps={"m": {"/": "main"}},
    )
    assert kinds(running, wanted) == [
        "reload",
        "add new",
        "set weight well",
        "set state well",
        "set state sick",
        "set map m",
        "delete gone",
    ]


def test_a_reload_names_the_pools_that_are_new_and_carries_the_config_hash(server: Build) -> None:
    change = diff(routing(server()), routing(server(), server("x", backend="pool_evm"), config_hash="t"))[0]
    assert (change.kind, change.config_hash) == (ChangeKind.RELOAD, "t")
    assert "pools without servers so far: evm" in change.why
    assert applied(routing(server()), [change]) == routing(server(), config_hash="t")


@pytest.mark.parametrize(("count", "end"), [(3, "; n3 in pool main: TLS enabled"), (5, " and 2 more")])
def test_a_reload_names_three_servers_at_most(server: Build, count: int, end: str) -> None:
    names = [f"n{number}" for number in range(1, count + 1)]
    change = diff(routing(*map(server, names)), routing(*(server(name, tls=True) for name in names)))[0]
    assert change.why.removesuffix(", which requires a new server").endswith(end)


@pytest.mark.parametrize(
    ("runs", "changed"),
    [
        ({}, ["set state drain"]),
        ({"state": ServerState.DRAIN, "sessions": 1}, []),
        ({"state": ServerState.DRAIN}, ["delete drain"]),
    ],
)
@pytest.mark.parametrize("backup", [True, False])
def test_a_server_is_drained_before_it_becomes_a_backup_or_stops_being_one(
    server: Build, runs: dict[str, Any], changed: list[str], backup: bool
) -> None:
    changes = diff(routing(server(backup=not backup, **runs)), routing(server(backup=backup)))
    assert [f"{change.kind} {change.server.state}" for change in changes if change.server] == changed
    word = "now on standby" if backup else "no longer on standby"
    assert all(change.why == word for change in changes)


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({"host": "h.example"}, "Host header is now h.example"),
        ({"rewritten": True}, "request rewriting enabled, which requires a new server"),
    ],
)
def test_another_form_of_requests_says_why(server: Build, fields: dict[str, Any], why: str) -> None:
    assert diff(routing(server(marked_down=True)), routing(server(**fields)))[0].why == why


def test_ending_a_host_override_or_request_rewriting_is_explained_in_the_change(server: Build) -> None:
    assert diff(routing(server(host="h")), routing(server()))[0].why == "Host header is now passed through"
    back = diff(routing(server(rewritten=True, marked_down=True)), routing(server()))
    assert "request rewriting disabled" in back[0].why


def test_tls_of_a_serving_server_is_swapped_by_a_reload_that_says_why(server: Build) -> None:
    running = routing(server())
    wanted = routing(server(tls=True, sni="node.example"))
    changes = diff(running, wanted)
    assert [str(change.kind) for change in changes] == ["reload", "delete", "add"]
    assert changes[0].why == "n1 in pool main: TLS enabled, which requires a new server"
    assert applied(running, changes) == wanted


@pytest.mark.parametrize(
    "idle", [{"state": ServerState.MAINT}, {"state": ServerState.DRAIN}, {"marked_down": True}]
)
def test_tls_of_a_server_that_serves_nothing_is_swapped_without_a_reload(
    server: Build, idle: dict[str, Any]
) -> None:
    running = routing(server(tls=True, verify=True, **idle))
    wanted = routing(server(tls=True, verify=False))
    changes = diff(running, wanted)
    assert [str(change.kind) for change in changes] == ["delete", "add"]
    assert "certificate verification disabled" in changes[0].why
    assert applied(running, changes) == wanted


def test_a_server_name_alone_is_a_new_birth_too_but_counts_only_with_tls(server: Build) -> None:
    changes = diff(routing(server(tls=True, sni="a")), routing(server(tls=True, sni="b")))
    assert "TLS server name is now b" in changes[0].why
    assert diff(routing(server(sni="a", verify=False)), routing(server())) == ()


def test_maps_are_set_whole_and_foreign_maps_are_left_alone() -> None:
    running = Routing(config_hash="s", maps={"hosts": {"/": "main"}, "other": {"x": "y"}})
    wanted = Routing(config_hash="s", maps={"hosts": {"/": "main", "/evm": "evm"}, "fresh": {}})
    changes = diff(running, wanted)
    assert [(change.map_name, change.why) for change in changes] == [
        ("fresh", "no → 0 entries"),
        ("hosts", "1 → 2 entries"),
    ]
    assert applied(running, changes).maps == {**wanted.maps, "other": {"x": "y"}}


def test_a_change_of_a_server_that_is_gone_applies_to_nothing(server: Build) -> None:
    (change,) = diff(routing(server()), routing(server(weight=1)))
    assert applied(routing(), [change]).servers == {}
