from __future__ import annotations

from dataclasses import replace

from nodegate.model import Instant, ServerTraffic, Snapshot
from nodegate.model.call_stats import CallOutcome, MethodStats
from nodegate.monitoring.history import NODE_STEP, History
from nodegate.monitoring.node_traffic import NodeTraffic, Traffic
from support.daemon.daemon_double import T0, running
from support.daemon.planning import a_server


def counted(requests: int, errors: int = 0, *, pid: int = 1, **outcomes: int) -> Snapshot:
    """The node `a` has these counters in each of two backends, and these outcomes of calls. The node `idle` has none."""
    servers = a_server("a"), a_server("a", backend="pool_main:heavy"), a_server("idle")
    now = running(*servers, traffic={"a": ServerTraffic(requests=requests, errors=errors)})
    stats = MethodStats(at=T0, outcomes={CallOutcome(name): count for name, count in outcomes.items()})
    return Snapshot(at=T0, started_at=T0, running=replace(now, pid=pid), calls={"a": {"eth_call": stats}})


def since_start(snapshot: Snapshot) -> dict[str, Traffic]:
    traffic = NodeTraffic()
    traffic.observe(counted(0), sample=True)
    return traffic.recent(snapshot)


def test_old_errors_are_forgotten_after_two_steps() -> None:
    history = History()
    history.add_snapshot(counted(0), T0)
    history.add_snapshot(counted(10, 5), Instant(T0 + NODE_STEP))
    assert history.traffic.recent(counted(20, 5)) == {"a": Traffic(40, 10)}
    history.add_snapshot(counted(20, 5), Instant(T0 + 2 * NODE_STEP))
    assert history.traffic.recent(counted(30, 5)) == {"a": Traffic(40, 0)}


def test_json_rpc_errors_count_once_and_only_if_the_node_is_to_blame() -> None:
    assert since_start(counted(10, internal=3, client=9, pruned=2)) == {"a": Traffic(20, 3)}
    assert since_start(counted(10, 2, internal=4)) == {"a": Traffic(20, 4)}


def test_there_are_never_more_errors_than_requests() -> None:
    assert since_start(counted(1, 3)) == {"a": Traffic(2, 2)}


def test_counting_starts_again_with_a_new_haproxy_process() -> None:
    traffic = NodeTraffic()
    assert traffic.recent(counted(5)) == {}
    traffic.observe(counted(100), sample=True)
    assert traffic.recent(counted(200, pid=2)) == {}
    traffic.observe(counted(1, pid=2), sample=False)
    assert traffic.recent(counted(4, pid=2)) == {"a": Traffic(6, 0)}
    assert traffic.recent(Snapshot(at=T0, started_at=T0)) == {}
