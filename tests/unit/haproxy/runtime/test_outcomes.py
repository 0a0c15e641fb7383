"""The guard's counts, and their effect on the servers' errors."""

from __future__ import annotations

from pathlib import Path

import pytest

from nodegate.haproxy.runtime.binary import Binary
from nodegate.haproxy.runtime.driver import HaproxyDriver
from nodegate.haproxy.runtime.outcomes import TAKE_COUNTS, Collected
from nodegate.model.call_stats import RetryReason
from nodegate.model.preferences import FailedCall, ServedCalls
from nodegate.settings.sections import Settings
from support.dataplane.haproxy_double import SERVERS, STAT, HaproxyDouble

BLAMELESS = "7 pool_main a redispatched -"


def new_driver(haproxy: HaproxyDouble) -> HaproxyDriver:
    binary = Binary(path=Path("/bin/false"), version="2.8.25")
    return HaproxyDriver(Settings(), haproxy.paths.directory.parent, binary)


async def errors(haproxy: HaproxyDouble, driver: HaproxyDriver, redispatches: int, *counts: str) -> int:
    haproxy.replies["show servers state"] = SERVERS + "1 pool_main 1 a 192.0.2.1 80 2 0 1 - 0\n"
    haproxy.replies["show stat"] = STAT + f"pool_main,a,0,,99,0,0,0,{redispatches},2,0,plain,\n"
    haproxy.replies[TAKE_COUNTS] = "\n".join(counts)
    running = await driver.running()
    del haproxy.replies[TAKE_COUNTS]
    return running.traffic["pool_main", "a"].errors


async def take(driver: HaproxyDriver) -> Collected:
    return await driver.outcomes.take((await driver.running()).routing)


async def test_blameless_redispatches_are_no_errors_after_a_reload_or_restart(haproxy: HaproxyDouble) -> None:
    first = new_driver(haproxy)
    assert await errors(haproxy, first, 9, BLAMELESS) == 2
    reloaded = new_driver(haproxy)
    reloaded.outcomes.inherit(first.outcomes)
    assert await errors(haproxy, reloaded, 10) == 3
    await take(reloaded)
    assert await errors(haproxy, new_driver(haproxy), 17, BLAMELESS) == 3


async def test_nothing_is_subtracted_from_another_haproxy_process(haproxy: HaproxyDouble) -> None:
    driver = new_driver(haproxy)
    assert await errors(haproxy, driver, 5, BLAMELESS) == 0
    haproxy.pid += 1
    assert await errors(haproxy, driver, 9, "Unknown command, but maybe one of the following") == 9


@pytest.mark.parametrize("text", ["[", "7", "[[7]]", '[[7, "pool_main", "a", null, 0, 0]]'])
async def test_a_damaged_file_is_ignored(haproxy: HaproxyDouble, text: str) -> None:
    (haproxy.paths.directory / "error-counts.json").write_text(text)
    assert await errors(haproxy, new_driver(haproxy), 9) == 9


async def test_known_counts_that_were_read_with_the_errors_are_taken_once(haproxy: HaproxyDouble) -> None:
    driver = new_driver(haproxy)
    counts = (
        "4 pool_main a ok eth_call",
        "3 pool_main a rescued-behind batch",
        "2 pool_main:heavy removed rescued-failed eth_call",
        "1 pool_main a rescued-unknown eth_call",
    )
    await errors(haproxy, driver, 1, *counts)
    calls, _, rescues, _ = await take(driver)
    assert [each.count for each in calls] == [4]
    assert [(each.pool, each.node_id, each.reason, each.count) for each in rescues] == [
        ("main", "a", "behind", 3),
        ("main", None, "failed", 2),
    ]
    assert await take(driver) == Collected((), {})


async def test_the_outcomes_of_preferred_calls_name_their_node_and_witness(haproxy: HaproxyDouble) -> None:
    driver = new_driver(haproxy)
    counts = (
        "4 pool_main a preferred-served write",
        "2 pool_main a preferred-failed heavy internal 17 a",
        "1 pool_main a preferred-failed write failed 3 -",
        "1 pool_main removed preferred-served write",
    )
    await errors(haproxy, driver, 1, *counts)
    assert (await take(driver)).preferred == (
        ServedCalls(node_id="a", call_class="write", count=4),
        FailedCall(node_id="a", call_class="heavy", reason=RetryReason.INTERNAL, client="17", witness="a"),
        FailedCall(node_id="a", call_class="write", reason=RetryReason.FAILED, client="3", witness=None),
    )
