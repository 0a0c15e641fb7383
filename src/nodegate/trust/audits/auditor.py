"""Audits the responses that HAProxy has sampled, in the background and within limits on memory and on extra calls."""

from __future__ import annotations

import asyncio
import json
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from random import Random, SystemRandom
from typing import Any, cast

import msgspec

from nodegate.base.process.offload import offload
from nodegate.base.text.placeholders import dig
from nodegate.haproxy.contract.limits import MAX_SAMPLE_BYTES
from nodegate.kinds.audits import codec_of
from nodegate.kinds.differences import CheckStatus, compact
from nodegate.model.suspensions import Tally
from nodegate.relay.cache.evidence import Query
from nodegate.relay.cache.nodes import SPARE_BYTES, Nodes, server_headers
from nodegate.relay.http.server import Request
from nodegate.relay.members import Members
from nodegate.relay.tasks import BackgroundTasks
from nodegate.trust.audits import retries
from nodegate.trust.audits.audit import Audit, Verdict
from nodegate.trust.audits.backlog import Backlog
from nodegate.trust.audits.examination import Testimony, excerpt
from nodegate.trust.audits.items import items_of
from nodegate.trust.audits.messages import STATE_PATH, AuditedPool, Findings, Outcome
from nodegate.trust.audits.samples import UNREADABLE, Claim, Sample, claims_of, decode, inflated, parse_sample
from nodegate.trust.audits.submissions import as_lookup, decoded_lookups

CREDIT_PER_CALL = 1.25
"""The number of calls to other nodes that audits may make, on average, for each call that they check. HAProxy samples
one in 28 of a third party's calls, so audits cause at most about 4.5% more calls."""

MAX_CREDIT = 50.0
"""The burst size of the token bucket that limits audits: the most calls to other nodes that can be saved up for
auditing one owner's responses."""

MAX_TEXT_CHARS = 200

MAX_HELD_BYTES = 2 * MAX_SAMPLE_BYTES
MIN_HELD_BYTES = 2**17
"""The least number of bytes that a sampled response counts against the audits' memory limit, however small it is. This
bounds the number of concurrent audits."""

FIRST_STATE_WAIT = 3.0
"""Seconds that a sample waits for the daemon's first description of the pools."""

MAX_STATE_AGE = 30.0
"""Seconds without an update from the daemon after which audits stop. Only the daemon knows which blocks are finalized,
and can suspend a liar."""

_MAX_COMPRESSION = 1000

_UNDECIDED = frozenset({Outcome.INCONCLUSIVE, Outcome.DISPUTED})


class Auditor:
    """Runs the audits of sampled responses, and collects their findings for the daemon.

    All limits apply per owner, so that one owner's responses cannot displace the audits of the others."""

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
        """For each owner, the number of calls to other nodes that audits of its responses may still make. This is a
        token bucket, which each sampled call refills a little."""
        self._exemptions = retries.Exemptions()
        self._held_bytes: Counter[str] = Counter()
        self._backlog = Backlog(self._random)
        self._tasks = BackgroundTasks()
        self._has_state = asyncio.Event()

    async def close(self) -> None:
        await self._tasks.close()

    async def handle(self, request: Request) -> None:
        """Handle a request that carries a sampled response from HAProxy, or the pools' state from the daemon. HAProxy
        limits the size and number of samples."""
        body = bytearray()
        while chunk := await request.content.read(MAX_SAMPLE_BYTES):
            body += chunk
        if request.path == STATE_PATH:
            findings = self.exchange(msgspec.json.decode(body, type=dict[str, AuditedPool]))
            await request.respond(HTTPStatus.OK, {}, msgspec.json.encode(findings))
        else:
            self._tasks.start(self.audit(parse_sample(bytes(body), request.headers)))
            await request.respond(HTTPStatus.NO_CONTENT, {})

    def exchange(self, pools: dict[str, AuditedPool]) -> Findings:
        """Store the daemon's latest data about the pools' nodes, and return the outcomes of the audits that have
        finished since the daemon's previous update."""
        self._pools = pools
        self._updated_at = time.monotonic()
        self._has_state.set()
        owners = {owner for pool in pools for owner in self._members_of(pool).trust.owners.values()}
        self._credits = {owner: credit for owner, credit in self._credits.items() if owner in owners}
        self._exemptions.retain(owners)
        # Audits that had to wait for a trusted node resume one per update from the daemon, so that a node which has
        # just recovered gets no burst of calls.
        if sample := self._backlog.take(self._has_trusted_witness):
            self._tasks.start(self.audit(sample))
        findings = self._findings
        self._findings = Findings()
        return findings

    def _has_trusted_witness(self, sample: Sample) -> bool:
        members = self._members_of(sample.pool)
        healthy = self._pools[sample.pool].nodes if sample.pool in self._pools else {}
        has_witness = any(node in members.servers and node in healthy for node in members.trust.trusted)
        return has_witness and bool(members.node_of(sample.server))

    async def audit(self, sample: Sample) -> None:
        members = self._members_of(sample.pool)
        node = members.node_of(sample.server)
        owner = members.trust.owners.get(node)
        if owner is not None and not self._has_state.is_set():
            await self._await_first_state(owner, sample)
        pool = self._pools.get(sample.pool)
        if owner is None or pool is None or time.monotonic() - self._updated_at > MAX_STATE_AGE:
            return
        try:
            if not sample.response.startswith((b"{", b"[")):
                with self._reserve_memory(owner, sample):
                    sample = await offload(_MAX_COMPRESSION * len(sample.response), inflated, sample)
            with self._reserve_memory(owner, sample) as size:
                ask = partial(self._ask, sample, pool, owner)
                audit = Audit(node=node, pool=pool, members=members, ask=ask, random=self._random, size=size)
                await self._audit_calls(sample, owner, audit)
        except (_OverMemoryLimit, RecursionError):
            self._count(sample.pool, Outcome.SKIPPED)

    async def _await_first_state(self, owner: str, sample: Sample) -> None:
        """Keep a sample briefly after a start, when HAProxy may serve before the daemon has described the pools."""
        with suppress(_OverMemoryLimit, TimeoutError), self._reserve_memory(owner, sample):
            async with asyncio.timeout(FIRST_STATE_WAIT):
                await self._has_state.wait()

    async def _audit_calls(self, sample: Sample, owner: str, audit: Audit) -> None:
        claims = await offload(audit.size, _claims_in, sample, audit.pool)
        if submissions := [claim for claim in claims if claim.is_submission]:
            await self._audit_submissions(sample, owner, audit, submissions)
        postponed = []
        for claim in claims:
            if claim.is_submission or self._random.randrange(sample.weight):
                continue
            self._add_credit(owner, CREDIT_PER_CALL)
            choice = self._random.random()
            verdict = await self._first_verdict(sample, owner, audit, claims, claim, choice)
            if self._may_retry(owner, verdict):
                postponed.append((claim, choice, verdict.testimony))
            else:
                self._record(sample.pool, owner, claim, verdict)
        if not postponed:
            return
        retry = await retries.wait_for_retry(audit, lambda: self._pools.get(sample.pool, audit.pool))
        for claim, choice, first in postponed:
            verdict = await retry.run(claim, choice)
            last = verdict.testimony if verdict.outcome is Outcome.UNVERIFIABLE else None
            if last and self._exemptions.covers(audit, first, last):
                verdict = Verdict(Outcome.INCONCLUSIVE)
            self._record(sample.pool, owner, claim, verdict)

    async def _audit_submissions(self, sample: Sample, owner: str, audit: Audit, claims: list[Claim]) -> None:
        """Audit the calls in a sampled request that have executed a transaction. If an audit reaches no verdict, queue
        the sample to be audited again when a trusted node is available.

        Other audits share a per-owner limit on the calls that they make. These are exempt from it, so they neither
        displace other audits nor are displaced by them."""
        audit = replace(audit, ask=partial(self._ask, sample, audit.pool, None))
        is_undecided = False
        for claim in claims:
            choice = self._random.random()
            verdict = await self._first_verdict(sample, owner, audit, claims, claim, choice)
            if verdict.testimony and self._may_retry(owner, verdict):
                retry = await retries.wait_for_retry(audit, lambda: self._pools.get(sample.pool, audit.pool))
                verdict = await retry.run(claim, choice)
            is_undecided |= verdict.outcome in _UNDECIDED and not verdict.contested
            self._record(sample.pool, owner, claim, verdict)
        if is_undecided:
            self._backlog.add(owner, sample)

    async def _first_verdict(
        self, sample: Sample, owner: str, audit: Audit, claims: list[Claim], claim: Claim, choice: float
    ) -> Verdict:
        if not await offload(audit.size, audit.can_check, claim):
            return Verdict(Outcome.UNCHECKABLE)
        if (self._credits.get(owner, 0) <= 0 and not claim.is_submission) or owner in self._findings.lies:
            return Verdict(Outcome.SKIPPED)
        if claim.result is not UNREADABLE:
            return await audit.run(claim, choice)
        if sample.is_truncated and not await self._should_be_small(sample, owner, audit, claims):
            return Verdict(Outcome.UNCHECKABLE)
        return Verdict(
            Outcome.UNVERIFIABLE, Testimony(CheckStatus.UNVERIFIABLE, "the response cannot be read")
        )

    async def _should_be_small(self, sample: Sample, owner: str, audit: Audit, claims: list[Claim]) -> bool:
        """Whether a response that was too large to audit should have been small, judging by a trusted node's response
        to the same calls. If so, it counts against the audited node, which may have padded it to evade the audit."""
        trusted = list(filter(audit.members.trust.is_trusted, audit.witnesses.first()))
        calls = len(json.loads(sample.request)) if sample.request.lstrip().startswith(b"[") else 1
        if not trusted or len(claims) != calls or not all(map(audit.can_check, claims)):
            return False
        size = 0
        for claim in claims:
            body = await self._fetch(sample, audit.pool, owner, trusted[0], claim.query)
            size += len(body or b"")
            if body is None or size > SPARE_BYTES:
                return False
            # A trusted node's response serves as the measure of whether the audited node has padded its own. An empty
            # list or block is no measure, because the trusted node may just lack the data. So an empty result counts
            # only if the call asks for one item, such as a receipt, which is assumed to be small.
            is_one_item = all(
                each.rule.subject and each.rule.items is None for each in items_of(claim, audit.pool)
            )
            if not is_one_item and not _result_of(body, audit.pool, claim.query):
                return False
        return True

    def _may_retry(self, owner: str, verdict: Verdict) -> bool:
        """Whether to retry an audit: it was inconclusive, and the audits of this owner's nodes are within their limit
        on memory. That limit is lower for retries, so that new audits take precedence.

        A retry may overdraw the limit on calls, and later audits are skipped instead. Otherwise a liar could escape by
        being costly to check."""
        has_memory = self._held_bytes[owner] < (MAX_HELD_BYTES // 2 - self._held_bytes.total()) // 2
        return verdict.outcome is Outcome.INCONCLUSIVE and has_memory

    def _add_credit(self, owner: str, calls: float) -> None:
        """Add `calls` to the token bucket that limits how many calls the audits of this owner's nodes may make. A
        negative number spends tokens. The balance may fall below zero, so that a running audit can finish."""
        self._credits[owner] = min(MAX_CREDIT, self._credits.get(owner, 0) + calls)

    @contextmanager
    def _reserve_memory(self, owner: str, sample: Sample) -> Iterator[int]:
        """Count a sample against the audits' memory limit while the context is open, and yield its size.

        Raises `_OverMemoryLimit` if the owner's samples would take more memory than is free now."""
        size = len(sample.request) + len(sample.response)
        held = max(size, MIN_HELD_BYTES)
        if self._held_bytes[owner] + held > MAX_HELD_BYTES - self._held_bytes.total():
            raise _OverMemoryLimit
        self._held_bytes[owner] += held
        try:
            yield size
        finally:
            self._held_bytes -= Counter({owner: held})

    async def _ask(
        self, sample: Sample, pool: AuditedPool, owner: str | None, node: str, query: Query
    ) -> Any:
        body = await self._fetch(sample, pool, owner, node, query)
        return None if body is None else await offload(len(body), _result_of, body, pool, query)

    async def _fetch(
        self, sample: Sample, pool: AuditedPool, owner: str | None, node: str, query: Query
    ) -> bytes | None:
        """Send a query to one node, and return the response's body, or None on failure. If an owner is given, the call
        counts against that owner's limit on audit calls."""
        server = self._members_of(sample.pool).servers.get(node)
        if server is None:
            return None
        if owner is not None:
            self._add_credit(owner, -1)
        target, body = _request_of(query, pool)
        max_bytes = 3 * len(sample.response) + SPARE_BYTES
        headers = {**pool.headers, **server_headers(sample.pool, server), "accept": "application/json"}
        response = await self._nodes.request(node, target, headers, body, max_bytes)
        return None if response is None else response[1]

    def _record(self, pool: str, owner: str, claim: Claim, verdict: Verdict) -> None:
        findings = self._findings
        self._count(pool, verdict.outcome)
        if verdict.lie:
            findings.lies.setdefault(owner, verdict.lie)
        text = ""
        if verdict.testimony:
            text = excerpt(
                f"{compact(claim.call.partition(' ')[0])}: {verdict.testimony.difference}",
                limit=MAX_TEXT_CHARS,
            )
        if verdict.contested:
            findings.contested.setdefault(pool, {}).update(dict.fromkeys(verdict.contested, text))
        if verdict.outcome in {Outcome.CONFIRMED, Outcome.UNVERIFIABLE}:
            is_confirmed = verdict.outcome is Outcome.CONFIRMED
            tally = Tally(confirmed=1) if is_confirmed else Tally(unverifiable=1, example=text)
            tallies = findings.tallies.setdefault(pool, {})
            tallies[owner] = tallies.get(owner, Tally()).plus(tally)

    def _count(self, pool: str, outcome: Outcome) -> None:
        counts = self._findings.counts.setdefault(pool, {})
        counts[outcome] = counts.get(outcome, 0) + 1


class _OverMemoryLimit(Exception):
    pass


def _claims_in(sample: Sample, pool: AuditedPool) -> list[Claim]:
    if codec := codec_of(pool.kind):
        return decoded_lookups(sample, codec)
    return [as_lookup(claim, pool.kind) for claim in claims_of(sample, pool.kind, pool.method_key)]


def _request_of(query: Query, pool: AuditedPool) -> tuple[str, bytes]:
    """Build the request target and body for a query."""
    if codec := codec_of(pool.kind):
        return cast(tuple[str, bytes], codec.request_of(query.method, query.params))
    body = ""
    if pool.method_key == "method":
        body = compact({"jsonrpc": "2.0", "id": 1, "method": query.method, "params": query.params})
    elif pool.method_key:
        body = compact({pool.method_key: query.method, **query.params})
    return query.target or "/", body.encode()


def _result_of(body: bytes, pool: AuditedPool, query: Query) -> Any:
    if codec := codec_of(pool.kind):
        return codec.result_of(query.method, query.params, body)
    document = decode(body, pool.kind)
    if document is UNREADABLE:
        return None
    return dig(document, "result") if pool.method_key == "method" else document
