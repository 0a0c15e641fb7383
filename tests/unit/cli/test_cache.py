"""`nodegate cache`."""

from __future__ import annotations

import json
from pathlib import Path

from nodegate.haproxy.runtime.cache import CacheEntry, CacheStats
from nodegate.haproxy.runtime.tables import MethodCount, Tables
from support.daemon.daemon_double import Command, DaemonDouble


def stored(method: str) -> CacheEntry:
    return CacheEntry(pool="main", method=method, size=100)


def test_cache_shows_hits_and_entries_by_method_and_purges_them(
    command: Command, daemon: DaemonDouble, state: Path
) -> None:
    assert "no cache hits" in command("cache").err
    daemon.firewall.counts = Tables(
        methods=(
            MethodCount(
                kind="iri",
                method="getNodeInfo",
                requests=50,
                rate=1,
                errors=0,
                failures=0,
                bytes_out=9,
                cached=40,
            ),
            MethodCount(kind="iri", method="getTips", requests=5, rate=1, errors=0, failures=0, bytes_out=9),
        )
    )
    daemon.answers.all = [stored("getNodeInfo"), stored("getTrytes"), stored("getTrytes")]
    lines = [line.split() for line in command("cache").out.splitlines()]
    assert lines[1:] == [
        ["iri", "getNodeInfo", "50", "40", "1", "100"],
        ["iri", "getTrytes", "0", "0", "2", "200"],
    ]
    assert json.loads(command("cache", "--json").out)["answers"] == 3
    assert (
        "2 cache entries purged" in command("cache", "purge", "--method", "getTrytes", "--address", "A9").err
    )
    assert json.loads(command("cache", "purge", "--all", "--json").out) == {"purged": 1}
    assert daemon.answers.purged == [("getTrytes", "A9"), (None, None)]
    assert command("cache", "purge").code == 3
    assert command("cache", "purge", "--node", "one").code == 0
    assert command("cache", "purge", "--all", "--node", "one").code == 3
    assert command("cache", "purge", "--all", "--method", "getTrytes").code == 3


def test_both_caches_report_their_hit_rate_size_and_savings(
    command: Command, daemon: DaemonDouble, state: Path
) -> None:
    daemon.answers.by_pool = {"main": CacheStats(hits=30, misses=10, coalesced=0, entries=2, bytes=2048)}
    assert "main head 75.0% 30 - 2 2.0 KiB" in " ".join(command("cache").out.split())
    assert "persistent cache: disabled" in command("cache").err
