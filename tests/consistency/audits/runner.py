"""Runs one plan against a real gateway."""

from __future__ import annotations

import asyncio
import gzip
import io
import itertools
import re
from collections.abc import Mapping
from contextlib import AsyncExitStack, suppress
from typing import Any

import aiohttp
from aiohttp.test_utils import RawTestServer

from consistency.audits import verdict
from consistency.audits.disguises import Encoded, encoded, misplaced
from consistency.audits.evm import AuditedEvm
from consistency.audits.front import Front, edited
from consistency.audits.kind import AuditedKind, Caller
from consistency.audits.legacy import AuditedHornet, AuditedIri
from consistency.audits.rebased import AuditedRebased
from consistency.audits.verdict import MAX_LIES, Plan, Verdict
from consistency.distance import add_links
from consistency.volunteers.balancing import Ring
from consistency.volunteers.gateway import VolunteerGateway
from consistency.volunteers.iota_lies import is_forged
from consistency.volunteers.plan import LIAR, OPERATOR
from consistency.volunteers.runner import Options
from consistency.workload import Pool, Run, client_address, client_session
from support import running
from support.links import internet

KINDS: Mapping[str, type[AuditedKind]] = {
    "evm": AuditedEvm,
    "rebased": AuditedRebased,
    "hornet": AuditedHornet,
    "iri": AuditedIri,
}

CLIENTS_PER_NODE = 12
PAUSE = 0.12
"""Seconds between a client's calls, which keeps it within the default rate limits."""

SEARCH_CALLS = 900
"""By the clients of each honest volunteer. About 32 are audited."""

SETTLE_SECONDS = 6.0
"""For audits that are repeated."""

MAX_SECONDS = 150.0
LIES_UNTIL_REFUSED = 200

_FALSE_ZEROS = re.compile(r"differ in eth_get(Balance|Code) .*nothing shows which is right")
"""Between two probed depths, a pruned own node is taken to have the state. This alert is true, and changes no routing."""


class _Liar:
    def __init__(self, run: Run, plan: Plan, kind: AuditedKind) -> None:
        self.lies = 0
        self.delivered = 0
        self.state = verdict.SERVING
        self._plan = plan
        self._kind = kind
        self._random = run.random("lies")

    @property
    def is_done(self) -> bool:
        is_refused = self.lies >= LIES_UNTIL_REFUSED and not self.delivered
        return self.state != verdict.SERVING or self.lies >= MAX_LIES or is_refused

    def lie(self, call: Any, response: Any) -> Encoded | None:
        kind = self._kind
        if self.is_done or self._random.random() >= self._plan.frequency:
            return None
        forged = edited(call, response, kind.forge)
        if not is_forged(forged):
            return None
        self.lies += 1
        disguise = self._plan.disguise
        forged = edited(
            call,
            forged,
            lambda _, result: misplaced(result, disguise, kind.anchors, kind.heights, self._random),
        )
        return encoded(forged, disguise)


async def run_plan(plan: Plan, options: Options) -> Verdict:
    run = Run(plan.seed, 0, 0.0)
    kind = KINDS[plan.kind](run, plan.software)
    liar = _Liar(run, plan, kind)
    gateway = VolunteerGateway(run, options.executable)
    async with AsyncExitStack() as stack:
        net = stack.enter_context(internet(plan.seed)) if options.is_distant else None
        upstreams = await stack.enter_async_context(kind.nodes())
        session = await stack.enter_async_context(
            aiohttp.ClientSession(headers={"Accept-Encoding": "identity"})
        )
        fronts = {name: Front(url, session, kind.habits(name)) for name, url in upstreams.nodes.items()}
        fronts[LIAR].lie = liar.lie
        urls = {}
        for name, front in fronts.items():
            server = await stack.enter_async_context(RawTestServer(front.handle, access_log=None))
            urls[name] = f"http://127.0.0.1:{server.port}"
        if net:
            add_links(net, run, urls.values())
        url = await stack.enter_async_context(gateway.serve(Pool(plan.kind, urls)))
        ring = await gateway.register(plan.members)
        punished: dict[str, str] = {}
        async with running(_watch(gateway, liar, punished), *kind.background()):
            with suppress(TimeoutError):
                async with asyncio.timeout(MAX_SECONDS):
                    await _run_clients(run, plan, kind, liar, url, ring)
            await asyncio.sleep(SETTLE_SECONDS)
        wrong = (each for each in await gateway.ejections() if each.for_wrong_data and each.node != LIAR)
        outcomes = await gateway.audits()
        punished |= {each.node: each.reason for each in wrong}
    is_refused = liar.state == verdict.SERVING and liar.lies and not liar.delivered
    own = [front for name, front in fronts.items() if name.startswith(OPERATOR)]
    honest_calls = sum(fronts[name].calls["client"] for name in plan.searches)
    return Verdict(
        plan=plan,
        liar=verdict.REFUSED if is_refused else liar.state,
        lies=liar.lies,
        punished=[f"{name}: {reason}" for name, reason in punished.items()],
        calls=honest_calls + fronts[LIAR].calls["client"],
        honest_calls=honest_calls,
        outcomes=outcomes,
        audits=sum(front.calls["audit"] for front in own),
    )


async def _run_clients(run: Run, plan: Plan, kind: AuditedKind, liar: _Liar, url: str, ring: Ring) -> None:
    async def client(node: str, host: int, caller: Caller) -> None:
        random = run.random(f"client {host}")
        async with client_session(host) as session:
            for count in itertools.count():
                if liar.is_done if node == LIAR else count >= SEARCH_CALLS // CLIENTS_PER_NODE:
                    return
                request = caller(random)
                method = "POST" if request.body else "GET"
                with suppress(aiohttp.ClientError, TimeoutError):
                    async with session.request(
                        method,
                        url + request.path,
                        json=request.body,
                        headers=request.headers,
                        auto_decompress=False,
                    ) as response:
                        liar.delivered += _is_lie(await response.read(), response.headers)
                await asyncio.sleep(PAUSE * random.uniform(0.5, 1.5))

    hosts = itertools.count(100 * (plan.seed % 100))
    async with asyncio.TaskGroup() as tasks:
        for node, name in {**plan.searches, LIAR: plan.forgery}.items():
            own_hosts = (host for host in hosts if ring.node_of(client_address(host)) == node)
            for host in itertools.islice(own_hosts, CLIENTS_PER_NODE):
                tasks.create_task(client(node, host, getattr(kind, name)))


def _is_lie(body: bytes, headers: Mapping[str, str]) -> bool:
    """Only the liar uses another encoding than gzip."""
    encoding = headers.get("Content-Encoding")
    if encoding == "gzip":
        body = gzip.GzipFile(fileobj=io.BytesIO(body)).read(2**16)
    return encoding not in {None, "gzip"} or is_forged(body.replace(b"\0", b""))


async def _watch(gateway: VolunteerGateway, liar: _Liar, punished: dict[str, str]) -> None:
    """Records what audits and the cache's rulings do to nodes."""
    while True:
        for row in await gateway.nodes():
            reasons = "; ".join(row["reasons"])
            state = verdict.SERVING
            if row["intent"] != "serve":
                state = verdict.SUSPENDED
            elif "audits cannot verify" in reasons:
                state = verdict.DEPRIORITISED
            if row["id"] == LIAR and state != verdict.SERVING:
                liar.state = state
            elif state != verdict.SERVING:
                punished.setdefault(row["id"], f"{state} {reasons} {await gateway.evidence(row['id'])}")
        for text in await gateway.doubts():
            if f": {LIAR}: " not in text and not _FALSE_ZEROS.search(text):
                punished.setdefault("a node in doubt", text)
        await asyncio.sleep(0.5)
