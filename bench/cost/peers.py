"""nodegate compared with alternative proxies, all in front of the same node."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

from bench.harness import calls
from bench.harness.chart import Panel, write
from bench.harness.compare import MAX_UNCACHED_CPU_RATIO, UNCACHED, compare, gateway, proxy
from bench.harness.comparison import Calls, Comparison, Target, Value, cpu, node_calls, rate
from bench.harness.environment import scratch
from bench.harness.figures import Figure, Outcome
from bench.harness.node import Node
from bench.harness.options import Options
from bench.harness.proxies import NGINX, OTHERS, PLAIN, Peer
from nodegate.errors import NodegateError, Refused
from nodegate.lab.load import GET_NODE_INFO

CHART = Path(__file__).parents[1] / "results" / "peers.svg"
LABEL = "CPU of a request and requests a second through nodegate and other proxies; plain HAProxy is 1"
MINE = "nodegate"
MINE_UNCACHED = "nodegate, cache off"

INFO = "getNodeInfo"
NUMBER = "eth_blockNumber"
CALL = "eth_call"
BATCH = "batch of five"
MIX = "wallet's calls"
ALONE = f"{CALL}, one at a time"
MIX_2, MIX_20 = (f"{MIX}, node needs {delay} ms" for delay in (2, 20))
COSTS = (INFO, NUMBER, CALL, BATCH, MIX)
RATES = (MIX, MIX_2, MIX_20)
TOKENS = tuple(body for body in calls.wallets() if b"eth_call" in body)
COLUMNS = (
    Calls(name=INFO, kind="iri", bodies=(GET_NODE_INFO,)),
    Calls(name=NUMBER, kind="evm", bodies=calls.serialise([("eth_blockNumber",)] * calls.WALLETS)),
    Calls(name=CALL, kind="evm", bodies=TOKENS),
    Calls(name=ALONE, kind="evm", bodies=TOKENS, connections=1),
    Calls(name=BATCH, kind="evm", bodies=calls.batches()),
    Calls(name=MIX, kind="evm", bodies=calls.wallets()),
    Calls(name=MIX_2, kind="evm", bodies=calls.wallets(), delay=0.002),
    Calls(name=MIX_20, kind="evm", bodies=calls.wallets(), delay=0.02),
)


async def run(options: Options) -> Outcome:
    """Raises Refused for a name that is taken, Unavailable when nodegate or plain HAProxy does not start."""
    more = [Peer(name=name, command=command) for name, command in options.peers.items()]
    if taken := options.peers.keys() & {
        MINE,
        MINE_UNCACHED,
        *(peer.name for peer in (PLAIN, NGINX, *OTHERS)),
    }:
        raise Refused(f"--with {taken.pop()}: a built-in proxy already has this name")
    missing: dict[str, str] = {}
    async with AsyncExitStack() as stack:
        workdir = stack.enter_context(scratch())
        node = await stack.enter_async_context(Node("evm"))
        mine = {kind: await gateway(stack, node, kind, workdir / kind) for kind in ("iri", "evm")}
        targets = [
            Target(name=MINE, running=mine),
            Target(name=MINE_UNCACHED, running=mine, headers=UNCACHED),
            await proxy(stack, PLAIN, node, workdir),
        ]
        for peer in (NGINX, *OTHERS, *more):
            try:
                targets.append(await proxy(stack, peer, node, workdir))
            except NodegateError as error:
                missing[peer.name] = str(error)
        found = await compare(node, targets, COLUMNS, rounds=options.rounds, workdir=workdir)
    return _outcome(found, [target.name for target in targets], missing)


def _outcome(found: Comparison, names: Sequence[str], missing: Mapping[str, str]) -> Outcome:
    write(CHART, LABEL, _panels(found, names), mine=MINE)
    costs = found.costs(names, COSTS)
    absent = tuple((name, why, *[""] * (len(COSTS) - 1)) for name, why in missing.items())
    return Outcome(
        figures=tuple(_targets(found, names)),
        tables=(
            replace(costs, rows=costs.rows + absent),
            found.rates(names, RATES),
            found.latencies(names, ALONE),
        ),
        details={"turns": found.document(), "missing": dict(missing), "chart": CHART.name},
    )


def _targets(found: Comparison, names: Sequence[str]) -> Iterator[Figure]:
    def forwarded(column: str, at_most: float) -> Figure:
        each = found.of(column, MINE, node_calls)
        value = None if each is None else round(each.median, 2)
        return Figure(what=f"node calls a request, {column}", value=value, at_most=at_most)

    for column in (INFO, NUMBER):
        yield found.cost(column, MINE, at_most=0.9)
        yield forwarded(column, 0)
    for column in (INFO, NUMBER, CALL):
        yield found.cost(column, MINE_UNCACHED, at_most=MAX_UNCACHED_CPU_RATIO)
    yield found.cost(BATCH, MINE, at_most=1.6)
    for peer, at_least in zip(OTHERS, (3.0, 3.0, 4.0), strict=True):
        if peer.name in names:
            more = found.times(MIX, peer.name, cpu, base=MINE)
            what = f"CPU of {MIX}: {peer.name}"
            value = more.median if more else None
            yield Figure(what=what, value=value, unit="times nodegate", at_least=at_least)
    faster = found.times(MIX_20, MINE, rate)
    what = f"requests a second, {MIX_20}"
    yield Figure(what=what, value=faster.median if faster else None, unit=f"times {PLAIN.name}", at_least=2.5)
    yield forwarded(MIX_20, 0.4)


def _panels(found: Comparison, names: Sequence[str]) -> list[Panel]:
    def panel(column: str, title: str, scale: str, value: Value) -> Panel:
        times = {name: found.times(column, name, value) for name in names}
        bars = {name: spread.median if spread else None for name, spread in times.items()}
        return Panel(title=title, scale=scale, bars=bars)

    costs = [panel(column, column, "CPU of a request, less is better", cpu) for column in COSTS]
    return [*costs, panel(MIX_20, "wallet's calls", "a second, node of 20 ms", rate)]
