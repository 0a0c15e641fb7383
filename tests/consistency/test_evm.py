"""Clients that call one simulated node directly get no false alarm, and faults planted in their history are found."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from consistency.checks import NO_TIME_LIMITS, check_reads
from consistency.evm.heads import check_heads
from consistency.evm.interpret import Interpreter
from consistency.evm.transport import Exchange
from consistency.evm.workload import EvmWorkload
from consistency.history import Guarantee, Harm
from consistency.mutations import ROOT
from consistency.report import count_findings, format_summary
from consistency.runner import Options, Result, run_seed
from consistency.targets import Direct
from consistency.workload import Run

CHAIN_FAULTS = ("fast-blocks", "preconfirmations", "system-logs", "reorg", "short-fork", "lag")


async def direct_run(faults: Sequence[str]) -> tuple[Result, EvmWorkload]:
    workloads = []

    def create(run: Run) -> EvmWorkload:
        workloads.append(EvmWorkload(run))
        return workloads[0]

    options = Options(
        workload=create, target=Direct, operations=2000, duration=2.0, faults=faults, limits=NO_TIME_LIMITS
    )
    return await run_seed(1, options), workloads[0]


async def test_one_correct_node_violates_nothing_and_delivers_no_wrong_response() -> None:
    result, _ = await direct_run((*CHAIN_FAULTS, "small-blocks", "null-rounds", "rewind", "stalled-node"))
    assert result.passed, format_summary([result])
    assert {each.guarantee for each in result.harms} <= {Harm.AVOIDABLE_ERROR}


@pytest.fixture(scope="module")
def wrong_data_run() -> tuple[Result, EvmWorkload]:
    return asyncio.run(direct_run((*CHAIN_FAULTS, "latest-state-only")))


def test_one_wrong_node_harms_only_its_own_clients(wrong_data_run: tuple[Result, EvmWorkload]) -> None:
    result, _ = wrong_data_run
    assert result.passed, format_summary([result])
    counts = count_findings([result])
    assert counts[Harm.WRONG_TO_OWN] > 0
    assert counts[Harm.WRONG_TO_OTHERS] == 0


@pytest.mark.parametrize(
    ("method", "alter", "expected"),
    [
        ("eth_blockNumber", lambda _: hex(3000), Guarantee.MONOTONIC),
        ("eth_getTransactionCount", lambda nonce: hex(int(nonce, 16) + 1), Guarantee.VALID),
        ("eth_getTransactionCount", lambda _: "0x0", Guarantee.READ_YOUR_WRITES),
        ("eth_getLogs", lambda logs: logs[:-1], Guarantee.COMPLETE),
    ],
)
def test_a_planted_fault_is_found_although_a_node_returns_other_wrong_data(
    wrong_data_run: tuple[Result, EvmWorkload], method: str, alter: Callable[..., object], expected: Guarantee
) -> None:
    def planted(exchange: Exchange) -> Exchange:
        if exchange.method != method or exchange.error is not None:
            return exchange
        return replace(exchange, result=alter(exchange.result))

    _, workload = wrong_data_run
    interpreter = Interpreter(workload.network.chain, workload.run.truth)
    history = [
        each
        for client in workload._clients
        for each in interpreter.operations(map(planted, client.exchanges))
    ]
    assert expected in {each.guarantee for each in check_reads(history, workload.run.truth, NO_TIME_LIMITS)}


def test_a_planted_gap_in_the_subscribers_heads_is_found(wrong_data_run: tuple[Result, EvmWorkload]) -> None:
    _, workload = wrong_data_run
    streams = [each for client in workload._clients for each in client.streams if each.query is None]
    rules = set()
    for stream in streams:
        thinned = replace(stream, deliveries=stream.deliveries[::2])
        violations = check_heads(thinned, workload.network.chain, workload.run.truth, NO_TIME_LIMITS)
        rules |= {each.rule for each in violations}
    assert "stream skips a head" in rules


WITHOUT_WEBSOCKETS = """\
global
    maxconn 200
listen proxy
    mode http
    bind 127.0.0.1:{port}
    http-request deny unless METH_POST { path /evm }
    server only {address2}
"""


def test_a_proxy_without_websockets_can_be_checked_by_its_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = tmp_path / "proxy.cfg"
    config.write_text(WITHOUT_WEBSOCKETS)
    monkeypatch.setenv("PYTHONPATH", str(ROOT / "tests"))
    proxy = (
        "--command",
        f"haproxy -db -f {{config:{config}}}",
        "--path",
        "/evm",
        "--warm-up",
        "0",
        "--http-only",
    )
    size = ("--faults", "", "--operations", "200", "--duration", "0.5")
    output = subprocess.check_output(
        [sys.executable, "-m", "consistency", *proxy, *size], cwd=ROOT, text=True
    )
    assert " 0 errors" in output
