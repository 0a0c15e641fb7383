"""Quotas and billing in the native guard: holds, receipts and counters."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from guard.test_stored_keys import SECRET, decide, publish, record
from nodegate.haproxy.contract.headers import RULE
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.guard import receipts
from nodegate.haproxy.guard.library import refresh_keys
from nodegate.keys.guard_files import KeyFiles
from nodegate.model.api_keys import CallTotals
from nodegate.relay.billing import Bill, billed_only
from support.dataplane.rpc_nodes import NONCE, rpc

METHOD = NONCE["method"]
VERSION = rpc("net_version", call_id=2)


def start(directory: Path, **quotas: Any) -> None:
    publish(directory, record(**quotas))
    receipts.count_in(directory)


def charge(body: object = NONCE) -> str:
    return receipts.charge(decide(f"/{SECRET}", body).serialize())


def is_admitted(result: str) -> bool:
    return result.startswith("charged:")


def billed(directory: Path) -> dict[str, int]:
    """The counts by `POOL METHOD`."""
    files = KeyFiles(Paths(directory=directory))
    counts = Counter[str]()
    for day, file in files.counter_files().items():
        for part in files.read_counters(day, file)[1]:
            for count in part.counts:
                if count.method:
                    kind = " notifications" if part.has_notifications else ""
                    counts[f"{part.source.partition('@')[2]} {count.method}{kind}"] += count.calls
    return counts


def test_calls_in_flight_hold_the_quota_and_only_served_ones_use_it(tmp_path: Path) -> None:
    start(tmp_path, calls_per_month=3)
    batch = charge([NONCE, VERSION])
    single = charge()
    assert charge() == "key-quota-month"
    assert billed(tmp_path) == {}
    receipts.settle(single, "main", is_served=False)
    receipts.settle(batch, "main", is_served=True)
    receipts.settle(charge(), "other", is_served=True)
    assert charge() == "key-quota-month"
    assert billed(tmp_path) == {f"main {METHOD}": 1, "main net_version": 1, f"other {METHOD}": 1}


def test_concurrent_requests_use_a_quota_exactly(tmp_path: Path) -> None:
    start(tmp_path, calls_per_month=500)
    decision = decide(f"/{SECRET}").serialize()

    def call(number: int) -> None:
        receipts.settle(receipts.charge(decision), "main", is_served=number % 2 == 0)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(call, range(4000)))
    assert billed(tmp_path) == {f"main {METHOD}": 500}


def test_a_quota_in_units_counts_the_usage_of_other_gateways(tmp_path: Path) -> None:
    start(tmp_path)
    cost = decide(f"/{SECRET}").call.cost
    paths = Paths(directory=tmp_path)
    key = record(units_per_month=10 * cost).enforced
    others = {key.name: CallTotals(month_units=8 * cost)}
    asyncio.run(KeyFiles(paths).publish([key], others, datetime.now(UTC).date()))
    refresh_keys(paths.api_keys)
    assert [is_admitted(charge()) for _ in range(3)] == [True, True, False]


@pytest.mark.parametrize("quota", ["calls_per_day", "calls_per_month", "units_per_day", "units_per_month"])
def test_a_request_larger_than_a_whole_quota_has_its_own_rule(tmp_path: Path, quota: str) -> None:
    start(tmp_path, **{quota: 1})
    assert charge([NONCE, VERSION]) == "key-quota-size"


def test_the_holds_of_a_dead_process_end(tmp_path: Path) -> None:
    start(tmp_path, calls_per_month=1)
    receipt = charge()
    adopt = "import pathlib, sys; from nodegate.haproxy.guard import receipts as r; "
    adopt += "r.count_in(pathlib.Path(sys.argv[1])); assert r.adopt(sys.argv[2])"
    subprocess.run([sys.executable, "-c", adopt, str(tmp_path), receipt], check=True)
    assert is_admitted(charge())


def test_an_exhausted_key_gets_no_notifications(tmp_path: Path) -> None:
    start(tmp_path, calls_per_month=1)
    assert all(receipts.count_notification("acme", "main", "eth_subscribe") for _ in range(3))
    receipts.settle(charge(), "main", is_served=True)
    assert not receipts.count_notification("acme", "main", "eth_subscribe")
    assert billed(tmp_path) == {f"main {METHOD}": 1, "main eth_subscribe notifications": 3}


@pytest.mark.parametrize(
    ("status", "headers", "calls"),
    [(200, {}, 1), (404, {}, 1), (500, {}, 1), (200, {RULE: "block-unavailable"}, 0)]
    + [(status, {}, 0) for status in (429, 502, 503, 504)],
)
def test_the_relay_bills_only_responses_that_serve_a_call(
    tmp_path: Path, status: int, headers: dict[str, str], calls: int
) -> None:
    start(tmp_path)
    with Bill("main") as bill:
        bill.add(charge())
        bill.check(status, headers)
        bill.commit()
    assert sum(billed(tmp_path).values()) == calls


def test_the_relay_can_bill_some_calls_of_a_request_that_haproxy_settles(tmp_path: Path) -> None:
    start(tmp_path)
    outer = charge([NONCE, VERSION])
    with Bill("main", outer.rpartition("|")[0]) as bill:
        bill.replace(decide(f"/{SECRET}", [VERSION]))
        bill.commit()
    receipts.settle(outer, "main", is_served=True)
    assert billed(tmp_path) == {"main net_version": 1}


def test_a_repeat_is_free_unless_it_is_on_no_bill(tmp_path: Path) -> None:
    start(tmp_path)
    decision = decide(f"/{SECRET}")
    assert receipts.charge(decision.without_cost().serialize()) == receipts.CHARGED
    again = receipts.charge(billed_only(decision).serialize())
    assert again.endswith(f"|acme|{METHOD} 1 {decision.call.cost}")


def test_a_forged_receipt_is_not_billed(tmp_path: Path) -> None:
    start(tmp_path)

    @given(st.from_regex(r"(charged:[a-p]{16}\|)?.*", fullmatch=True))
    def forge(receipt: str) -> None:
        with Bill("main") as bill:
            bill.add(receipt + "|acme|eth_call 1 1")
            bill.commit()

    forge()
    assert billed(tmp_path) == {}
