"""Kubernetes discovery with 5,000 EVM pods: nodegate's resource use, and the latency of adding one more.

One server stands in for all nodes, and API responses are built from recorded ones, so that almost only the gateway is
measured.
"""

from __future__ import annotations

import asyncio
import json
import statistics
import time
from contextlib import suppress
from functools import partial
from typing import Any

from bench.harness.environment import scratch, use_tests
from bench.harness.figures import Figure, Outcome
from bench.harness.node import Node, address
from bench.harness.rig import Daemon, Usage, until

PODS = 5_000
ADDED = 5
PER_SLICE = 100
"""Kubernetes' default EndpointSlice size."""
SETTLE_SECONDS = 10.0
QUIET_SECONDS = 10.0
POOL = "main"
SETTINGS = """\
[[sources]]
url = "kubernetes://default"
kubeconfig = "{kubeconfig}"
kind = "evm"
port = {port}
"""


async def run() -> Outcome:
    """Raises NodegateError when the gateway does not take the pods."""
    use_tests()
    from support.cluster.listings import kubernetes_api

    async with Node("evm", PODS + ADDED) as node:
        with scratch() as directory:
            async with kubernetes_api(directory) as api:
                changed = asyncio.Condition()

                async def watch(stream: Any) -> None:
                    with suppress(ConnectionError):  # the source reconnects periodically
                        while True:
                            async with changed:
                                await changed.wait()
                            event = {"type": "MODIFIED", "object": slices[-1]}
                            await stream.write(json.dumps(event).encode() + b"\n")

                slices = [_slice(number, node.port) for number in range(0, PODS, PER_SLICE)]
                api.listed = {"metadata": {"resourceVersion": "1"}, "items": slices}
                api.watch = watch
                settings = SETTINGS.format(kubeconfig=directory / "kubeconfig", port=node.port)
                async with Daemon(directory / "g", settings) as daemon:
                    return await _measure(daemon, slices, changed)


async def _measure(daemon: Daemon, slices: list[dict[str, Any]], changed: asyncio.Condition) -> Outcome:
    await until(partial(daemon.serves, POOL, PODS), what="all pods serve", timeout=180.0, interval=0.5)
    started = Usage.of(daemon.pid)
    await asyncio.sleep(SETTLE_SECONDS)
    quiet = Usage.of(daemon.pid)
    await asyncio.sleep(QUIET_SECONDS)
    after = Usage.of(daemon.pid)
    durations = []
    for extra in range(ADDED):
        slices[-1]["endpoints"].append(_endpoint(PODS + extra))
        began = time.monotonic()
        async with changed:
            changed.notify_all()
        await until(partial(daemon.serves, POOL, PODS + extra + 1), what="one more", interval=0.05)
        durations.append(time.monotonic() - began)
        await asyncio.sleep(1.0)
    return Outcome(
        figures=(
            Figure(what=f"memory with {PODS:,} pods", value=after.memory / 1e6, unit="MB", at_most=200),
            Figure(what="CPU until they serve", value=started.cpu, unit="s"),
            Figure(what="CPU while nothing changes", value=after.cores_since(quiet), unit="cores"),
            Figure(
                what=f"one more pod among {PODS:,} serves, median",
                value=statistics.median(durations),
                unit="s",
                at_most=1.0,
            ),
        ),
        details={"pods_s": [round(each, 3) for each in durations]},
    )


def _slice(first: int, port: int) -> dict[str, Any]:
    """The EndpointSlice of the pods from `first` on."""
    return {
        "metadata": {
            "name": f"geth-{first}",
            "namespace": "default",
            "labels": {"kubernetes.io/service-name": "geth"},
        },
        "addressType": "IPv4",
        "endpoints": [_endpoint(number) for number in range(first, first + PER_SLICE)],
        "ports": [{"name": "http-rpc", "protocol": "TCP", "port": port}],
    }


def _endpoint(number: int) -> dict[str, Any]:
    return {
        "addresses": [address(number)],
        "conditions": {"ready": True, "serving": True, "terminating": False},
        "targetRef": {
            "kind": "Pod",
            "namespace": "default",
            "name": f"geth-{number}",
            "uid": f"uid-{number}",
        },
    }
