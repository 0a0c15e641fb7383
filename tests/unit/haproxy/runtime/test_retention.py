from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.haproxy.runtime.retention import (
    MAX_OLD_WORKERS,
    MAX_RETIRED_BYTES,
    Access,
    WorkerLoad,
    workers_to_stop,
)
from nodegate.settings.sections import Settings

LARGE = 64 * 2**30


def worker(pid: int, *, streams: int, share: float = 0.0, is_retired: bool = True) -> WorkerLoad:
    return WorkerLoad(pid, is_retired, False, streams, int(share * MAX_RETIRED_BYTES))


def access(**settings: object) -> Access:
    return Access(settings=Settings.model_validate(settings), policies={"main": "a"})


def test_the_workers_with_the_fewest_streams_are_stopped_beyond_the_limit() -> None:
    busy = [worker(pid, streams=5) for pid in range(MAX_OLD_WORKERS)]
    assert workers_to_stop(busy, LARGE) == []
    assert workers_to_stop([worker(100, streams=1), *busy], LARGE) == [100]


def test_the_memory_limit_spares_the_busiest_worker_and_those_that_still_finish_requests() -> None:
    assert workers_to_stop([worker(pid, streams=pid, share=0.4) for pid in (1, 2, 3)], LARGE) == [1]
    recent = worker(3, streams=1, share=1, is_retired=False)
    assert workers_to_stop(
        [worker(1, streams=9, share=2), worker(2, streams=2, share=0.1), recent], LARGE
    ) == [2]


@pytest.mark.parametrize(("granted_mib", "kept"), [(256, 1), (1024, 4), (2048, 12), (4096, MAX_OLD_WORKERS)])
def test_a_small_machine_keeps_fewer_workers_with_only_streams(granted_mib: int, kept: int) -> None:
    quiet = [
        WorkerLoad(pid, is_retired=False, is_quiet=True, streams=2, memory=16 * 2**20) for pid in range(30)
    ]
    assert workers_to_stop(quiet, granted_mib * 2**20) == list(range(kept, 30))


@pytest.mark.parametrize(
    ("new", "is_kept"),
    [
        (access(pools={"other": {"websocket": False}}), True),
        (access(pools={"main": {"paths": ["", "/more"], "retries": 1}}), True),
        (access(pools={"main": {"paths": ["/moved"]}}), False),
        (access(pools={"main": {"websocket": False}}), False),
        (access(gateway={"key_required": True}), False),
        (replace(access(), policies={"main": "b"}), False),
        (replace(access(), policies={}), False),
        (replace(access(), users=("staff",)), False),
    ],
)
def test_streams_are_kept_unless_their_pool_may_now_refuse_them(new: Access, *, is_kept: bool) -> None:
    old = replace(access(), service_pools=frozenset({"main"}))
    assert new.keeps_pool(old, "main") is is_kept


def test_only_the_removal_of_an_address_concerns_all_clients() -> None:
    one = access(gateway={"listen": ["127.0.0.1:1"]})
    two = access(gateway={"listen": ["127.0.0.1:1", "127.0.0.1:2"]})
    assert two.keeps_listeners(one)
    assert not one.keeps_listeners(two)
