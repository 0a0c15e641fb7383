"""Takes HAProxy's samples, and audits them in the background within limits on memory and on the witnesses' load."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from random import Random, SystemRandom
from typing import Any

import msgspec

from nodegate.common.model.suspensions import Lie
from nodegate.common.offload import offload
from nodegate.common.placeholders import dig
from nodegate.haproxy.contract.limits import MAX_SAMPLE_BYTES
from nodegate.relay.audits.audit import Audit
from nodegate.relay.audits.examination import checks_of
from nodegate.relay.audits.messages import STATE_PATH, AuditedPool, Findings, Outcome
from nodegate.relay.audits.samples import Claim, Sample, claims_of, compact, decode, inflated, parse_sample
from nodegate.relay.cache.evidence import Query
from nodegate.relay.cache.nodes import SPARE_BYTES, Nodes, server_headers
from nodegate.relay.http.server import Request
from nodegate.relay.members import Members
from nodegate.relay.tasks import BackgroundTasks

CREDIT_PER_CALL = 1.25
"""The calls to witnesses that each sampled call allows. With `CALLS_PER_SAMPLE`, they are 4.5% of a node's calls."""

MAX_CREDIT = 50.0

RETRY_DELAY = 2.0
"""Seconds until an inconclusive audit is repeated, because the witness may not have had the block yet."""

MAX_HELD_BYTES = 2 * MAX_SAMPLE_BYTES
MIN_HELD_BYTES = 2**17
"""Counted for any sample, which bounds the number of concurrent audits."""

MAX_STATE_AGE = 30.0
"""Seconds. Without the daemon, nobody knows what is final, and nobody would suspend a liar."""

_MAX_COMPRESSION = 1000


class Auditor:
    """All limits apply per owner, so that one owner's responses cannot displace the audits of the others."""

    def __init__(
        self, nodes: Nodes, members_of: Callable[[str], Members], random: Random | None = None
    ) -> None:
        self._nodes = nodes
        self._members_of = members_of
        self._random = random or SystemRandom()
        self._pools: dict[str, AuditedPool] = {}
        self._updated_at = 0.0
        self._findings = Findings()
        self._credits: dict[str, float] = {}
        self._held_bytes: Counter[str] = Counter()
        self._tasks = BackgroundTasks()

    async def close(self) -> None:
        await self._tasks.close()
        await self._nodes.close()

    async def handle(self, request: Request) -> None:
        """Handle a sample from HAProxy, which limits their size and number, or the daemon's state."""
        body = bytearray()
        while chunk := await request.content.read(MAX_SAMPLE_BYTES):
            body += chunk
        if request.path == STATE_PATH:
            findings = self.exchange(msgspec.json.decode(body, type=dict[str, AuditedPool]))
            await request.respond(HTTPStatus.OK, {}, msgspec.json.encode(findings))
        else:
            self._tasks.start(self.audit(parse_sample(bytes(body))))
            await request.respond(HTTPStatus.NO_CONTENT, {})

    def exchange(self, pools: dict[str, AuditedPool]) -> Findings:
        self._pools = pools
        self._updated_at = time.monotonic()
        owners = {owner for pool in pools for owner in self._members_of(pool).trust.owners.values()}
        self._credits = {owner: credit for owner, credit in self._credits.items() if owner in owners}
        findings = self._findings
        self._findings = Findings()
        return findings

    async def audit(self, sample: Sample) -> None:
        members = self._members_of(sample.pool)
        node = members.node_of(sample.server)
        owner = members.trust.owners.get(node)
        pool = self._pools.get(sample.pool)
        if owner is None or pool is None or time.monotonic() - self._updated_at > MAX_STATE_AGE:
            return
        try:
            if not sample.response.startswith((b"{", b"[")):
                with self._holding(owner, sample):
                    response = await offload(
                        _MAX_COMPRESSION * len(sample.response), inflated, sample.response
                    )
                sample = replace(sample, response=response)
            with self._holding(owner, sample) as size:
                ask = partial(self._ask, sample, pool, owner)
                audit = Audit(node=node, pool=pool, members=members, ask=ask, random=self._random, size=size)
                await self._audit_calls(sample, owner, audit)
        except (_NoRoom, RecursionError):
            self._record(sample.pool, Outcome.SKIPPED)

    async def _audit_calls(self, sample: Sample, owner: str, audit: Audit) -> None:
        claims = await offload(audit.size, claims_of, sample, audit.pool.method_key)
        postponed = []
        for claim in claims:
            if self._random.randrange(sample.weight):
                continue
            self._add_credit(owner, CREDIT_PER_CALL)
            verdict = await self._verdict(owner, audit, claim)
            if verdict is Outcome.INCONCLUSIVE and self._may_retry(owner):
                postponed.append(claim)
            else:
                self._record(sample.pool, verdict)
        if postponed:
            await asyncio.sleep(RETRY_DELAY)
        for claim in postponed:
            verdict = Outcome.INCONCLUSIVE
            if self._credits.get(owner, 0) > 0:
                verdict = await _without_finality(audit).run(claim)
            self._record(sample.pool, verdict)

    async def _verdict(self, owner: str, audit: Audit, claim: Claim) -> Lie | Outcome:
        if not await offload(audit.size, checks_of, claim, audit.pool, audit.node):
            return Outcome.UNCHECKABLE
        if self._credits.get(owner, 0) <= 0 or owner in self._findings.lies:
            return Outcome.SKIPPED
        return await audit.run(claim)

    def _may_retry(self, owner: str) -> bool:
        """New samples take precedence, for both credit and memory."""
        return self._credits.get(owner, 0) > 0 and self._held_bytes.total() < MAX_HELD_BYTES // 4

    def _add_credit(self, owner: str, calls: float) -> None:
        """An audit that has begun may run into debt."""
        self._credits[owner] = min(MAX_CREDIT, self._credits.get(owner, 0) + calls)

    @contextmanager
    def _holding(self, owner: str, sample: Sample) -> Iterator[int]:
        """An owner may hold no more than is left for the others."""
        size = len(sample.request) + len(sample.response)
        held = max(size, MIN_HELD_BYTES)
        if self._held_bytes[owner] + held > MAX_HELD_BYTES - self._held_bytes.total():
            raise _NoRoom
        self._held_bytes[owner] += held
        try:
            yield size
        finally:
            self._held_bytes -= Counter({owner: held})

    async def _ask(self, sample: Sample, pool: AuditedPool, owner: str, node: str, query: Query) -> Any:
        server = self._members_of(sample.pool).servers.get(node)
        if server is None:
            return None
        self._add_credit(owner, -1)
        is_json_rpc = pool.method_key == "method"
        body = ""
        if is_json_rpc:
            body = compact({"jsonrpc": "2.0", "id": 1, "method": query.method, "params": query.params})
        elif pool.method_key:
            body = compact({pool.method_key: query.method, **query.params})
        max_bytes = 3 * len(sample.response) + SPARE_BYTES
        headers = {**pool.headers, **server_headers(sample.pool, server), "accept": "application/json"}
        response = await self._nodes.request(node, query.target or "/", headers, body.encode(), max_bytes)
        if response is None:
            return None
        document = await offload(len(response[1]), decode, response[1])
        return dig(document, "result") if is_json_rpc else document

    def _record(self, pool: str, verdict: Lie | Outcome) -> None:
        if isinstance(verdict, Lie):
            self._findings.lies.setdefault(verdict.owner, verdict)
            verdict = Outcome.LIE
        counts = self._findings.counts.setdefault(pool, {})
        counts[verdict] = counts.get(verdict, 0) + 1


class _NoRoom(Exception):
    pass


def _without_finality(audit: Audit) -> Audit:
    """For a late attempt: the node's chain may no longer be the one that its response came from."""
    coverage = msgspec.structs.replace(audit.pool.coverage(audit.node), last_final=-1)
    return replace(
        audit, pool=msgspec.structs.replace(audit.pool, nodes={**audit.pool.nodes, audit.node: coverage})
    )
