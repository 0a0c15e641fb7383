"""What becomes of the clients of nodes that are out of service."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.haproxy.runtime.release import HANDOVER_TIMEOUT, StreamReleaser
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import (
    FailureKind,
    FleetHealth,
    Instant,
    NodeHealth,
    Routing,
    Server,
    ServerState,
    Status,
    Traffic,
)
from nodegate.model.lanes import LaneConfig, Topology
from nodegate.settings.sections import Settings
from support.dataplane.haproxy_double import HaproxyDouble

T0 = Instant(1000.0)
SETTINGS = Settings.model_validate(
    {"pools": {"main": {"drain_timeout": 60}, "once": {"retries": 0}, "hasty": {"drain_timeout": 2}}}
)
HANGS = (FailureKind.TIMEOUT,)
TOPOLOGY = Topology(
    config_hash="",
    maps={},
    traffic={"main": Traffic(metered=True)},
    lanes={
        "main": {
            "heavy": LaneConfig(concurrency=8, queue_timeout=None),
            "write": LaneConfig(concurrency=8, queue_timeout=None, once=True),
        }
    },
    policy_names={},
    service_pools=frozenset(),
    named=frozenset(),
    basic_auth_pools=frozenset(),
)


def a_server(
    name: str, state: ServerState = ServerState.READY, pool: str = "main", sessions: int = 1
) -> Server:
    return Server(
        backend=f"pool_{pool}",
        name=name,
        address="192.0.2.1",
        port=1,
        weight=1,
        state=state,
        sessions=sessions,
    )


def stream(number: int, server: str, answer: str, pool: str = "main", frontend: str = "clients") -> str:
    """One stream as HAProxy shows it: `MSG_RPBEFORE` waits for its response, `MSG_TUNNEL` is a WebSocket."""
    return (
        f"0x{number}: [time]\n  flags=0x0, conn_retries=0,\n  frontend={frontend} (id=2)\n  backend=pool_{pool} (id=3)\n"
        f"  server={server} (id=1)\n  txn=0x1 flags=0x80000 x rsp.st={answer} x\n  scb=0x1 flags=0x1 state=EST x\n"
    )


def health_with(*rules: str, status: Status = Status.DOWN) -> FleetHealth:
    """The node `a` is out by these rules."""
    return FleetHealth(nodes={"a": NodeHealth(node_id="a", status=status, since=T0, rules=rules)})


def routing(*servers: Server) -> Routing:
    return Routing(config_hash="", servers={(each.backend, each.name): each for each in servers})


class Rig:
    """A release, and what it ends."""

    def __init__(self, haproxy: HaproxyDouble) -> None:
        self.haproxy = haproxy
        haproxy.maps["silent"] = {}
        self.release = StreamReleaser(RuntimeSocket(haproxy.paths.runtime_socket), SETTINGS)

    async def ended(self, at: Routing, fleet_health: FleetHealth, now: float = T0) -> list[str]:
        self.haproxy.said.clear()
        self.sockets = await self.release.run(at, fleet_health, TOPOLOGY, Instant(now))
        return [command.rpartition(" ")[2] for command in self.haproxy.heard("shutdown session")]


@pytest.fixture
def rig(haproxy: HaproxyDouble) -> Rig:
    return Rig(haproxy)


OUT = a_server("a", ServerState.MAINT)
OTHER = a_server("b")


async def test_requests_leave_an_unresponsive_node_if_another_one_can_take_them(rig: Rig) -> None:
    rig.haproxy.replies["show sess"] = stream(1, "a", "MSG_RPBEFORE") + stream(2, "b", "MSG_RPBEFORE")
    assert await rig.ended(routing(OUT, OTHER), health_with("lag")) == []
    assert await rig.ended(routing(OUT, OTHER), health_with(*HANGS, status=Status.UP)) == []
    for other in (
        None,
        replace(OTHER, weight=0),
        replace(OTHER, marked_down=True),
        a_server("b", pool="once"),
        a_server("b", ServerState.DRAIN),
    ):
        assert await rig.ended(routing(OUT, *([other] if other else [])), health_with(*HANGS)) == []
    assert await rig.ended(routing(replace(OUT, state=ServerState.DRAIN), OTHER), health_with(*HANGS)) == []
    assert await rig.ended(routing(a_server("a"), OTHER), health_with(*HANGS)) == []
    assert await rig.ended(routing(OUT, OTHER), health_with(*HANGS)) == ["0x1"]
    assert rig.sockets == {}
    assert await rig.ended(routing(OUT, OTHER), health_with(*HANGS)) == [], "a request moves only once"


@pytest.mark.parametrize(("lane", "ended"), [("main:heavy", ["0x1"]), ("main:write", [])])
async def test_a_request_stays_if_its_lane_would_not_retry_it(rig: Rig, lane: str, ended: list[str]) -> None:
    rig.haproxy.replies["show sess"] = stream(1, "a", "MSG_RPBEFORE", pool=lane)
    servers = routing(a_server("a", ServerState.MAINT, lane), a_server("b", pool=lane))
    assert await rig.ended(servers, health_with(*HANGS)) == ended


async def test_requests_stay_once_their_response_has_begun_or_if_the_pool_has_no_retries(rig: Rig) -> None:
    rig.haproxy.replies["show sess"] = stream(1, "a", "MSG_DATA")
    assert await rig.ended(routing(OUT, OTHER), health_with(*HANGS)) == []
    rig.haproxy.replies["show sess"] = stream(1, "a", "MSG_RPBEFORE", pool="once")
    once = routing(a_server("a", ServerState.MAINT, "once"), a_server("b", pool="once"))
    assert await rig.ended(once, health_with(*HANGS)) == []


async def test_haproxy_3_gets_a_map_of_hung_nodes_and_moves_their_requests_itself(rig: Rig) -> None:
    rig.haproxy.version = "3.0.5"
    rig.haproxy.replies["show sess"] = stream(1, "a", "MSG_RPBEFORE")
    assert await rig.ended(routing(OUT, OTHER), health_with(*HANGS)) == []
    assert rig.haproxy.maps["silent"] == {"a": "1"}
    await rig.release.run(routing(OUT, OTHER), health_with(*HANGS), TOPOLOGY, T0)
    assert rig.haproxy.heard("prepare map") == []
    await rig.release.run(routing(OTHER), health_with(*HANGS), TOPOLOGY, T0)
    assert rig.haproxy.maps["silent"] == {}


async def test_a_suspected_node_is_named_at_once_and_stays_named_when_it_is_down(rig: Rig) -> None:
    await rig.release.run(routing(a_server("a"), OTHER), health_with(), TOPOLOGY, T0)
    await rig.release.suspect({"a", "b"})
    assert rig.haproxy.maps["silent"] == {"a": "1", "b": "1"}
    await rig.release.run(routing(OUT, OTHER), health_with(*HANGS), TOPOLOGY, T0)
    await rig.release.suspect(set())
    assert rig.haproxy.maps["silent"] == {"a": "1"}


async def test_websockets_end_at_once_unless_their_node_is_drained_which_gives_them_time(rig: Rig) -> None:
    rig.haproxy.replies["show sess"] = stream(1, "a", "MSG_TUNNEL") + stream(
        2, "a", "MSG_TUNNEL", frontend="reads"
    )
    assert await rig.ended(routing(OUT), health_with("lag")) == ["0x1", "0x2"]
    assert rig.sockets == {"a": 2}
    drained = routing(a_server("a", ServerState.DRAIN), OTHER)
    assert await rig.ended(drained, health_with(), T0) == []
    assert await rig.ended(drained, health_with(), T0 + HANDOVER_TIMEOUT) == ["0x2"]  # the relay's
    assert await rig.ended(drained, health_with(), T0 + 59.9) == ["0x2"]
    assert await rig.ended(drained, health_with(), T0 + 60) == ["0x1", "0x2"]
    await rig.ended(routing(a_server("a")), health_with(), T0 + 61)
    assert await rig.ended(drained, health_with(), T0 + 62) == []  # it is drained again


async def test_the_relays_websocket_ends_at_once_if_its_pool_has_no_other_node(rig: Rig) -> None:
    rig.haproxy.replies["show sess"] = stream(1, "a", "MSG_TUNNEL", frontend="reads")
    servers = routing(a_server("a", ServerState.DRAIN), a_server("b", pool="once"))
    assert await rig.ended(servers, health_with()) == ["0x1"]


async def test_a_short_drain_timeout_also_ends_the_relays_websocket(rig: Rig) -> None:
    rig.haproxy.replies["show sess"] = stream(1, "a", "MSG_TUNNEL", pool="hasty", frontend="reads")
    servers = routing(a_server("a", ServerState.DRAIN, pool="hasty"), a_server("b", pool="hasty"))
    assert await rig.ended(servers, health_with(), T0) == []
    assert await rig.ended(servers, health_with(), T0 + 2) == ["0x1"]


async def test_streams_are_not_listed_if_no_ejected_server_has_any(rig: Rig) -> None:
    await rig.release.run(routing(replace(OUT, sessions=0), OTHER), health_with(), TOPOLOGY, T0)
    assert rig.haproxy.heard("show sess") == []
