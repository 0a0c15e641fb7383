"""The responses that HAProxy has cached, and the pool state that keeps them valid."""

from __future__ import annotations

import pytest

from nodegate.errors import Refused
from nodegate.haproxy.config.caching.generations import Cacheable, PoolSnapshot
from nodegate.haproxy.runtime.cache import Cache, CacheEntry, CacheStats
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import PoolView, Server, ServerState
from support.dataplane.haproxy_double import HaproxyDouble


@pytest.fixture
def cache(haproxy: HaproxyDouble) -> Cache:
    return Cache(RuntimeSocket(haproxy.paths.runtime_socket))


def at(height: int) -> dict[str, PoolSnapshot]:
    return {"main": PoolSnapshot(view=PoolView(pool="main", height=height, step=1.0, chain="c"), level=True)}


async def test_unchanged_pool_state_is_resent_only_to_a_new_process(
    haproxy: HaproxyDouble, cache: Cache
) -> None:
    await cache.update(7, at(5), {}, {})
    assert haproxy.seen["main"][1:] == (5, 60, 1000, 1, 0, 0)
    haproxy.said.clear()
    await cache.update(7, at(5), {}, {})
    assert haproxy.said == []
    await cache.update(8, at(5), {}, {})
    assert haproxy.heard("nodegate seen")


async def test_a_haproxy_without_a_cache_says_so(haproxy: HaproxyDouble, cache: Cache) -> None:
    haproxy.replies["nodegate"] = "Unknown command: 'nodegate'\n"
    for asked in (cache.update(7, at(5), {}, {}), cache.stored(), cache.purge()):
        with pytest.raises(Refused):
            await asked


async def test_entries_are_listed_and_purged_by_method_and_by_request_text(
    haproxy: HaproxyDouble, cache: Cache
) -> None:
    haproxy.replies["nodegate entries"] = "main eth_a 12\nother get info 7\n"
    assert await cache.stored() == (
        CacheEntry(pool="main", method="eth_a", size=12),
        CacheEntry(pool="other", method="get info", size=7),
    )
    haproxy.replies["nodegate forget"] = "3\n"
    assert await cache.purge("eth_a", "0xä;") == 3
    assert haproxy.heard("nodegate forget") == ["nodegate forget 6574685f61|3078c3a43b"]


async def test_haproxy_gets_the_server_ids_of_a_pools_distrusted_nodes(
    haproxy: HaproxyDouble, cache: Cache
) -> None:
    rows = (
        (1, "pool_main", "a"),
        (2, "pool_main:heavy", "b"),
        (3, "pool_main", "removed"),
        (4, "pool_other", "d"),
    )
    servers = {
        number: Server(
            backend=backend, name=name, address="192.0.2.1", port=1, weight=1, state=ServerState.READY
        )
        for number, backend, name in rows
    }
    await cache.update(7, at(5), {"main": Cacheable(chain=10, nodes=frozenset("a"))}, servers)
    assert haproxy.heard("nodegate trust") == ["nodegate trust main 10,2,3"]
    await cache.update(7, at(5), {"main": Cacheable(chain=10, nodes=frozenset("ab"))}, servers)
    assert haproxy.heard("nodegate trust") == ["nodegate trust main 10,3"]


async def test_statistics_are_by_pool(haproxy: HaproxyDouble, cache: Cache) -> None:
    haproxy.replies["nodegate stats"] = "main 1 2 3 4 5\n"
    assert await cache.stats() == {"main": CacheStats(hits=1, misses=2, coalesced=3, entries=4, bytes=5)}
