"""What providers were asked is counted over restarts of nodegate and of HAProxy, and probes count too."""

from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import pytest

from nodegate.daemon.quotas import HANDOVER_TIMEOUT, Quotas, UsageLedger, read_usage, write_usage
from nodegate.health.node_index import NodeIndex
from nodegate.model import (
    CallCounts,
    Failure,
    FailureKind,
    Instant,
    Node,
    Observation,
    Provider,
    ProviderState,
    Reading,
    Routing,
    Running,
    Seconds,
    SharedUsage,
    Usage,
)
from support import TEST_TIMEOUT, until

NOW = Instant(1_700_000_000.0)


def settled(ledger: UsageLedger, counts: Mapping[str, int], now: float = NOW) -> UsageLedger:
    return ledger.settled({key: CallCounts(calls=count) for key, count in counts.items()}, Instant(now))


def test_a_process_that_hands_its_counters_over_late_is_not_counted_twice() -> None:
    ledger = settled(UsageLedger(), {"paid|7": 1000})
    for counts in ({}, {"paid|8": 3}, {"paid|8": 5, "paid|7": 1010}):
        ledger = read_usage(write_usage(settled(ledger, counts)), file="usage.json")
    assert ledger.usage["paid"].today == 1015
    assert not ledger.missing_since


def test_counters_that_stay_away_are_forgotten() -> None:
    ledger = settled(UsageLedger(), {"paid|7": 1000, "paid|7|eth_call": 9})
    ledger = settled(ledger, {})
    assert set(ledger.counted) == {"paid|7"}
    assert set(settled(ledger, {}, NOW + HANDOVER_TIMEOUT - 1).counted) == {"paid|7"}
    assert set(settled(ledger, {}, NOW + HANDOVER_TIMEOUT).counted) == set()


def test_a_file_from_before_counters_could_be_missing_is_read() -> None:
    text = '{"format": 1, "usage": {}, "counted": {"paid|7": {"calls": 4, "refused": 1}}}'
    assert read_usage(text, file="usage.json").counted == {"paid|7": CallCounts(calls=4, refused=1)}


NODE = Node(id="paid", url="http://192.0.2.1:8545", kind="evm", provider=Provider(requests_per_day=111))
"""Clients may use 100 calls; a tenth of the quota is reserved."""


class Haproxy:
    """Counters as a test sets them."""

    def __init__(self) -> None:
        self.calls: dict[str, int] = {}
        self.cooldowns: dict[str, Seconds] = {}
        self.left: Mapping[str, int] = {}

    async def read(self) -> tuple[Mapping[str, CallCounts], Mapping[str, Seconds]]:
        calls = {key: CallCounts(calls=count + 9, refused=9) for key, count in self.calls.items()}
        return calls, self.cooldowns

    def keep(self, left: Mapping[str, int]) -> None:
        self.left = left


async def look(quotas: Quotas, pid: int, after: float = 0.0, node: Node = NODE) -> ProviderState:
    running = Running(routing=Routing(config_hash=""), pid=pid, uptime=1.0)
    return await quotas.update(NodeIndex([node]), running, Instant(NOW + after))


async def test_the_count_outlives_both_programs(tmp_path: Path) -> None:
    haproxy = Haproxy()
    file = tmp_path / "usage.json"
    haproxy.calls = {"paid|7": 30}
    assert (await look(Quotas(file, haproxy), 7)).limits == {"paid": 100}
    await until(file.exists)
    # HAProxy counts on while nodegate is away; then it reloads, and the new process knows what the old one has counted.
    haproxy.calls = {"paid|7": 50, "paid|8": 5}
    again = Quotas(file, haproxy)
    assert (await look(again, 8)).limits == {"paid": 5 + 45}
    # After a crash it knows nothing.
    haproxy.calls = {"paid|9": 1}
    assert (await look(again, 9)).limits == {"paid": 1 + 44}
    assert file.stat().st_mode & 0o777 == 0o600


async def test_a_new_process_is_left_what_its_predecessor_has_not_sent(tmp_path: Path) -> None:
    haproxy = Haproxy()
    haproxy.calls = {"paid|7": 30}
    assert (await look(Quotas(tmp_path / "usage.json", haproxy), 7)).limits == {"paid": 100}
    await until(lambda: haproxy.left == {"paid": 70})


async def test_calls_are_counted_by_method_too_each_of_a_batch(tmp_path: Path) -> None:
    haproxy = Haproxy()
    haproxy.calls = {"paid|7": 9, "paid|7|eth_call": 3, "paid|7|eth_call*2,eth_chainId": 2}
    quotas = Quotas(tmp_path / "usage.json", haproxy)
    await look(quotas, 7)
    haproxy.calls = {"paid|7": 10, "paid|7|eth_call": 1}  # an expired entry restarts from zero
    usage = (await look(quotas, 7)).usage
    assert {name: each.today for name, each in usage.items()} == {
        "paid": 10,
        "paid/eth_call": 8,
        "paid/eth_chainId": 2,
    }


async def test_a_cooldown_ends_when_haproxy_ends_it_however_late_the_daemons_clock_is(tmp_path: Path) -> None:
    haproxy = Haproxy()
    haproxy.cooldowns = {"paid": Seconds(60.0)}
    quotas = Quotas(tmp_path / "usage.json", haproxy)
    assert (await look(quotas, 1)).cooldowns["paid"].until == NOW + 60
    haproxy.cooldowns = {}
    assert (await look(quotas, 1)).cooldowns == {}


async def test_probes_count_and_one_that_is_refused_keeps_no_client_from_the_node(tmp_path: Path) -> None:
    quotas = Quotas(tmp_path / "usage.json", Haproxy())
    await look(quotas, 1)
    for outcome in (Reading(), Failure(kind=FailureKind.LIMITED, text="429")):
        quotas.observed(Observation(node_id="paid", at=NOW, duration=Seconds(0.1), outcome=outcome, calls=2))
    found = await look(quotas, 1)
    assert (found.limits, found.cooldowns) == ({"paid": 96}, {})


async def test_a_damaged_file_costs_the_count_alone(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "usage.json").write_text("{")
    assert (await look(Quotas(tmp_path / "usage.json", Haproxy()), 1)).limits == {"paid": 100}
    assert "not what nodegate wrote" in caplog.text
    assert (tmp_path / "usage.json.damaged-1").read_text() == "{"


async def test_a_disk_that_hangs_delays_no_pass_and_gets_the_count_now_and_then(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    works = threading.Event()
    written = list[int]()

    def write(file: Path, text: str) -> None:
        assert works.wait(TEST_TIMEOUT)
        written.append(json.loads(text)["usage"]["paid"]["today"])

    monkeypatch.setattr("nodegate.daemon.quotas.write_private", write)
    haproxy = Haproxy()
    quotas = Quotas(tmp_path / "usage.json", haproxy)
    node = replace(NODE, provider=Provider(requests_per_day=10_000))

    async def passes(*calls: int) -> None:
        for count in calls:
            haproxy.calls = {"paid|7": count}
            await look(quotas, 7, after=count, node=node)

    async def stored(*counts: int) -> None:
        """The next count may be written once the task that wrote these has ended."""
        await until(lambda: written == [*counts] and asyncio.all_tasks() == {asyncio.current_task()})

    await passes(1, 2, 15)
    works.set()
    await stored(1)
    await passes(16)
    await stored(1, 16)
    await passes(17, 25, 26)
    await stored(1, 16, 26)
    # Nobody else knows of a probe.
    quotas.observed(Observation(node_id="paid", at=NOW, duration=Seconds(0.1), outcome=Reading(), calls=1))
    await passes(27)
    await stored(1, 16, 26, 28)
    # Nor may a notable share of the quota be forgotten when both programs are killed.
    await passes(28)
    haproxy.calls = {"paid|7": 127}
    await look(quotas, 7, after=29, node=node)
    await stored(1, 16, 26, 28, 128)


async def test_calls_of_another_gateway_rarely_change_what_haproxy_has_to_know(tmp_path: Path) -> None:
    quotas = Quotas(tmp_path / "usage.json", Haproxy())
    found = set()
    for used in range(4):
        others = ({"paid": Usage().plus(10 + 2 * used, NOW)},)
        quotas.shared = lambda others=others: SharedUsage(others=others, gateways=2)
        found |= (await look(quotas, 7)).limits.items()
    assert found == {("paid", 44), ("paid", 42)}


@pytest.mark.parametrize("days", [-400, -1, 1, 400])
async def test_a_date_that_was_wrong_for_a_while_erases_no_usage(tmp_path: Path, days: int) -> None:
    haproxy = Haproxy()
    quotas = Quotas(tmp_path / "usage.json", haproxy)
    for calls, after in ((30, 0), (35, days * 86_400), (36, 60)):
        haproxy.calls = {"paid|7": calls}
        await look(quotas, 7, after)
    assert (quotas.own["paid"].today, quotas.own["paid"].this_month) == (36, 36)
