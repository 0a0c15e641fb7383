"""Gateway overhead per uncached request: nodegate with and without the shipped policy, against the same HAProxy as a
plain proxy and with typical production settings."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import AsyncExitStack

from bench.harness.calls import serialise, wallets
from bench.harness.compare import MAX_UNCACHED_CPU_RATIO, UNCACHED, compare, gateway, proxy
from bench.harness.comparison import Calls, Target
from bench.harness.environment import scratch
from bench.harness.figures import Outcome
from bench.harness.node import Node
from bench.harness.options import Options
from bench.harness.proxies import PLAIN, PRODUCTION
from nodegate.lab.lab import Kind

ADDRESS = "NODEGATE9BENCH".ljust(81, "9")
COMMANDS = tuple(
    json.dumps(body, separators=(",", ":")).encode()
    for body in (
        {"command": "getNodeInfo"},
        {"command": "getBalances", "addresses": [ADDRESS], "threshold": 100},
        {"command": "wereAddressesSpentFrom", "addresses": [ADDRESS]},
    )
)
OWNER = "0x" + "a1" * 32
REBASED = (
    ("iota_getLatestCheckpointSequenceNumber",),
    ("iotax_getBalance", OWNER, None),
    ("iota_getObject", OWNER, {"showContent": True, "showOwner": True}),
)
"""Typical application requests."""


async def iri(options: Options) -> Outcome:
    """Raises NodegateError when something does not start."""
    return await _measure("iri", "getNodeInfo", COMMANDS, options)


async def evm(options: Options) -> Outcome:
    """Raises NodegateError when something does not start."""
    return await _measure("evm", "eth_blockNumber", wallets(), options)


async def rebased(options: Options) -> Outcome:
    """Raises NodegateError when something does not start."""
    return await _measure("rebased", REBASED[0][0], serialise(REBASED, empty=True), options)


async def _measure(kind: Kind, simplest: str, bodies: Sequence[bytes], options: Options) -> Outcome:
    columns = (
        Calls(name=simplest, kind=kind, bodies=bodies[:1]),
        Calls(name="several methods", kind=kind, bodies=bodies),
    )
    async with AsyncExitStack() as stack:
        workdir = stack.enter_context(scratch())
        node = await stack.enter_async_context(Node(kind))
        targets = [await proxy(stack, peer, node, workdir) for peer in (PLAIN, PRODUCTION)]
        for name, guarded in (("nodegate with no policy", False), ("nodegate", True)):
            running = await gateway(stack, node, kind, workdir / name.replace(" ", "-"), guarded=guarded)
            targets.append(Target(name=name, running={kind: running}, headers=UNCACHED))
        found = await compare(node, targets, columns, rounds=options.rounds, workdir=workdir)
    names = [target.name for target in targets]
    column_names = [calls.name for calls in columns]
    return Outcome(
        figures=tuple(
            found.cost(calls, "nodegate", at_most=MAX_UNCACHED_CPU_RATIO) for calls in column_names
        ),
        tables=(found.costs(names, column_names), found.rates(names, column_names)),
        details={"turns": found.document()},
    )
