"""The caches' figures, as documents and as metrics."""

from __future__ import annotations

from decimal import Decimal

from nodegate.daemon.clock import SteadyClock
from nodegate.model import (
    FleetHealth,
    Instant,
    Inventory,
    Node,
    NodeHealth,
    Provider,
    Snapshot,
    Standing,
    Status,
)
from nodegate.monitoring.telemetry.state import Figures, StateCollector
from nodegate.views.cache import PersistentFigures, summary

NOW = Instant(0)
PAID = Provider(price=Decimal(12), currency="USD")
PERSISTENT = PersistentFigures(
    limit=2**30,
    sizes={("main", "a"): (1, 2**20), ("main", "b"): (2, 2**20)},
    counts={"main": (3_000_000, 1_000_000)},
    finalized={"main": 1234},
)


def snapshot(standing: Standing) -> Snapshot:
    """An own node, and a paid one with this standing."""
    nodes = tuple(
        Node(id=name, url="", kind="evm", provider=each) for name, each in (("own", None), ("paid", PAID))
    )
    health = {
        name: NodeHealth(node_id=name, status=Status.UP, since=NOW, standing=each)
        for name, each in (("own", Standing.SERVES), ("paid", standing))
    }
    inventory = Inventory(nodes=nodes, index=0, read_at=NOW)
    return Snapshot(at=NOW, started_at=NOW, inventory=inventory, health=FleetHealth(nodes=health))


def test_hits_save_the_mean_price_of_the_serving_nodes() -> None:
    caches = summary({"main": (500_000, 0, 1, 10)}, PERSISTENT, snapshot(Standing.SERVES))
    assert [(row.cache, row.hit_rate, row.money, row.entries) for row in caches.pools] == [
        ("head", "100.0%", "3.00 USD", 1),
        ("persistent", "75.0%", "18.00 USD", 3),
    ]
    assert caches.persistent_text == "2.0 MiB of 1,024.0 MiB on disk; main is final up to 1,234"
    assert summary({}, PERSISTENT, snapshot(Standing.STANDBY)).pools[0].saved == {}


def test_the_metrics_have_the_same_figures() -> None:
    collector = StateCollector(SteadyClock())
    collector.figures = Figures(caches=summary({}, PERSISTENT, snapshot(Standing.SERVES)))
    samples = {
        each.name: each.value
        for family in collector.collect()
        for each in family.samples
        if "cache" in each.name
    }
    assert samples == {
        "nodegate_cache_hits_total": 3_000_000,
        "nodegate_cache_misses_total": 1_000_000,
        "nodegate_cache_entries": 3,
        "nodegate_cache_bytes": 2**21,
        "nodegate_cache_saved": 18,
        "nodegate_persistent_cache_up": 1,
        "nodegate_persistent_cache_limit_bytes": 2**30,
    }
