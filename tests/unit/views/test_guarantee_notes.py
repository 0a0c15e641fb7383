"""A cluster is told what it lacks for forwarding."""

from __future__ import annotations

from typing import Any

from nodegate.model import Instant, Routing, Running, Snapshot
from nodegate.settings.sections import Settings
from nodegate.views.cluster import GatewayRow, GatewaysDocument
from nodegate.views.guarantees import guarantee_notes

PEERS = {"peers": "192.0.2.1:14268"}


def notes(cluster: dict[str, Any], unreachable: str = "", **other: Any) -> str:
    row = GatewayRow.model_construct(
        **{"name": "b", "this": False, "alive": True, "differs": (), **PEERS, **other}
    )
    running = Running(
        routing=Routing(config_hash=""), pid=1, uptime=1, unreachable_gateways=frozenset(unreachable)
    )
    snapshot = Snapshot(at=Instant(1), started_at=Instant(0), running=running)
    settings = Settings.model_validate({"cluster": cluster})
    return "\n".join(guarantee_notes(snapshot, settings, GatewaysDocument.model_construct(gateways=(row,))))


def test_a_working_cluster_and_a_dead_gateway_need_no_note() -> None:
    assert notes(PEERS) == notes({}, alive=False) == notes(PEERS, "b", alive=False) == ""


def test_each_obstacle_is_named() -> None:
    assert notes({}).endswith("cluster.peers is not set")
    assert notes({**PEERS, "forward_clients": False}).endswith("cluster.forward_clients is off")
    assert "to b: the peers port" in notes(PEERS, "b") == notes(PEERS, peers=None)
    assert notes(PEERS, excluded=True).endswith("to b: the cluster's changes do not take effect there")
    assert notes(PEERS, differs=("evm",)).endswith("to b: the policies differ")
