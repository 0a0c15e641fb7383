"""Compares one pool: collects inputs from its chain, sends each read everywhere, and judges the outcomes."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from msgspec import structs

from nodegate.base.text.placeholders import placeholders_in
from nodegate.compare.callers import Caller
from nodegate.compare.calls import Call, at_height, call_with, calls_of, found
from nodegate.compare.outcomes import Outcome, Problem, Reference, Verdict, as_null, judge
from nodegate.compare.transports import Transport
from nodegate.kinds.differences import differences_of
from nodegate.kinds.reads import Reads, reads_of
from nodegate.model import Answer
from nodegate.model.refusals import NO_SUCH_METHOD
from nodegate.policy.values import Policy

BATCH_SIZE = 10
SEARCHED_BLOCKS = 12
"""How many blocks are tried to find one with all inputs, such as a transaction with logs."""

FAR_AHEAD = 10_000_000

SETTLING_SECONDS = 3.0
"""How long the nodes' results must stay the same before a difference between them counts. A node that is a block behind
catches up in that time."""

OTHER = "the other gateway"
"""The name under which another gateway counts as one of the nodes."""

_DELIBERATE_RULES = frozenset({"method-denied", "method-restricted"})
_UNKNOWN_RULES = frozenset({"method-unknown", "path-unknown"})


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """A call for which the `client` of a node was worse off than one of the node `best`."""

    method: str
    params: Any
    problem: Problem
    rule: str | None
    detail: str
    best: str
    client: str
    transport: Transport


@dataclass(slots=True, kw_only=True)
class Report:
    pool: str
    kind: str
    nodes: list[str] = field(default_factory=list)
    clients: list[str] = field(default_factory=list)
    heights: list[int] = field(default_factory=list)
    calls: int = 0
    """The number of different calls that some node offers."""
    requests: int = 0
    """How often those went through the gateway."""
    served: list[str] = field(default_factory=list)
    """The methods for which a node has returned a result."""
    findings: list[Finding] = field(default_factory=list)
    unknown: list[str] = field(default_factory=list)
    """The methods that a node offers, and that the policy does not know."""
    denied: dict[str, str] = field(default_factory=dict)
    """The methods that a node offers, and that are denied on purpose, each with the reason."""
    not_compared: list[str] = field(default_factory=list)
    """The reads for which the chain had no input, or for which every node has returned an error."""
    other_gateway: list[Finding] = field(default_factory=list)
    """The calls for which the other gateway's clients are worse off. They are no fault of this one."""
    notes: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """One comparison, which fills in `report`. `clients` are the gateway's, by the node that they stick to."""

    report: Report
    policy: Policy
    chain: str
    nodes: Mapping[Reference, Caller]
    clients: Mapping[str, Caller]
    _absent: set[Call] = field(default_factory=set)
    """The calls for things that do not exist."""

    @property
    def reads(self) -> Reads:
        return reads_of(self.report.kind)

    async def complete(self, head: int, heights: Sequence[int], progress: Callable[[int, int], None]) -> None:
        """Compare all reads, with inputs from about these `heights`. `progress` gets the calls done, and their total."""
        report = self.report
        await self._list_methods()
        samples = [await self._sample(height, head) for height in heights]
        report.heights = [each["height"] for each in samples]
        present = calls_of(self.reads, self.policy, samples)
        absent = calls_of(self.reads, self.policy, [at_height(head + FAR_AHEAD) | self.reads.absent])
        calls = list(dict.fromkeys(present + absent))
        self._absent.update(calls[len(present) :])
        report.not_compared = list(self.reads.reads)
        verdicts: dict[Call, list[Finding]] = {}
        for start in range(0, len(calls), BATCH_SIZE):
            progress(start, len(calls))
            verdicts |= await self._compare(calls[start : start + BATCH_SIZE], is_first=True)
        # A state that has just changed differs only for a moment, at a cache or a node that is a block behind.
        doubtful = [
            call for call, same in verdicts.items() if all(each.problem is Problem.WORSE for each in same)
        ]
        for start in range(0, len(doubtful), BATCH_SIZE):
            again = doubtful[start : start + BATCH_SIZE]
            verdicts |= {call: [] for call in again} | await self._compare(again, is_first=False)
        for finding in (each for same in verdicts.values() for each in same):
            (report.other_gateway if finding.client == OTHER else report.findings).append(finding)
        progress(len(calls), len(calls))

    async def _list_methods(self) -> None:
        """Note the methods that a node lists, and that clients cannot call."""
        listing = self.reads.listing
        if listing is None or not (call := call_with(listing.method, listing.params, {})):
            return
        for node, caller in self.nodes.items():
            if node.name != OTHER and isinstance(response := await caller.exchange([call]), Answer):
                for method in re.findall(listing.names, response.body.decode(errors="replace")):
                    rules = self.policy.methods.get(method)
                    if rules.deny if rules else self.policy.default == "deny":
                        self._note_closed(method, is_listed=rules is not None)

    def _note_closed(self, method: str, *, is_listed: bool) -> None:
        if reason := self.reads.why_closed(method) or (is_listed and "The policy denies or restricts them."):
            self.report.denied[method] = reason
        elif method not in self.report.unknown:
            self.report.unknown.append(method)

    async def _sample(self, height: int, head: int) -> dict[str, Any]:
        """The inputs of the block near `height` that has the most."""
        step = -1 if height > head / 2 else 1
        # Another block cannot supply an input that does not come from a block, such as a pending transaction.
        wanted = {
            name for source in self.reads.inputs if placeholders_in(source.params) for name in source.find
        }
        best: dict[str, Any] = {}
        for number in range(height, min(head, max(0, height + step * SEARCHED_BLOCKS)), step) or [height]:
            best = max(best, await self._inputs(number), key=len)
            if best.keys() >= wanted:
                break
        return best

    async def _inputs(self, height: int) -> dict[str, Any]:
        inputs = at_height(height)
        # Take inputs from a trusted node if possible, since they go into calls to all others.
        nodes = sorted(self.nodes, key=lambda node: (not node.is_trusted, node.pruned))
        for source in self.reads.inputs:
            if (call := call_with(source.method, source.params, inputs)) is None:
                continue
            for node in nodes:
                if (result := (await self.nodes[node].ask([call]))[call].result) is not None:
                    values = {name: found(result, path) for name, path in source.find.items()}
                    inputs |= {name: value for name, value in values.items() if isinstance(value, str | int)}
                    break
        return inputs

    async def _direct(self, calls: Sequence[Call]) -> dict[Call, dict[Reference, Outcome]]:
        outcomes = await asyncio.gather(*(caller.ask(calls) for caller in self.nodes.values()))
        return {
            call: {node: each[call] for node, each in zip(self.nodes, outcomes, strict=True)}
            for call in calls
        }

    async def _through(
        self, client: str, calls: Sequence[Call]
    ) -> list[tuple[Call, str, Transport, Outcome]]:
        """Send the calls as one client, in every way. One that is refused alone is not sent again."""
        caller = self.clients[client]
        sent = []
        for transport in Transport:
            fitting = [call for call in calls if transport in caller.protocol.transports(call)]
            outcomes = await caller.ask(fitting, transport)
            sent += [(call, client, transport, outcome) for call, outcome in outcomes.items()]
            if transport is Transport.ALONE:
                calls = [
                    call for call in calls if outcomes[call].rule not in _DELIBERATE_RULES | _UNKNOWN_RULES
                ]
        return sent

    async def _compare(self, calls: Sequence[Call], *, is_first: bool) -> dict[Call, list[Finding]]:
        """Return the findings for those of the calls that have any."""
        before = await self._direct(calls)
        offered = [
            call for call in calls if any(each.code != NO_SUCH_METHOD for each in before[call].values())
        ]
        by_client = await asyncio.gather(*(self._through(client, offered) for client in self.clients))
        sent = [each for outcomes in by_client for each in outcomes]
        if is_first:
            self._count(before, offered, len(sent))
        others = [node for node in self.nodes if node.name == OTHER]
        denied = {call for call, _, _, outcome in sent if outcome.rule in _DELIBERATE_RULES}
        allowed = [call for call in offered if call not in denied]
        sent += [(call, OTHER, Transport.ALONE, before[call][other]) for other in others for call in allowed]
        suspects = []
        for call, client, transport, outcome in sent:
            if outcome.rule in _DELIBERATE_RULES | _UNKNOWN_RULES and client in self.clients:
                self._note_closed(call.method, is_listed=outcome.rule in _DELIBERATE_RULES)
            elif verdict := self._judge(call, outcome, before[call]):
                suspects.append((call, client, transport, outcome, verdict))
        if suspects and not is_first:
            await asyncio.sleep(SETTLING_SECONDS)
        # The chain moves on, and nodes prune. So a finding counts only if the nodes still return the same.
        after = await self._direct(list(dict.fromkeys(call for call, *_ in suspects)))
        findings: dict[Call, list[Finding]] = {}
        for call, client, transport, outcome, (problem, detail, best) in suspects:
            if before[call] == after[call] or (problem is not Problem.WORSE and not after[call][best].error):
                finding = Finding(
                    method=call.method,
                    params=call.params,
                    problem=problem,
                    rule=outcome.rule,
                    detail=detail,
                    best=best.name,
                    client=client,
                    transport=transport,
                )
                findings.setdefault(call, []).append(finding)
        return findings

    def _judge(self, call: Call, outcome: Outcome, direct: Mapping[Reference, Outcome]) -> Verdict | None:
        # Each node has its own way to say "not found".
        if call in self._absent and outcome in direct.values():
            return None
        not_found = self.policy.method(call.method).not_found
        direct = {node: as_null(each, not_found) for node, each in direct.items()}
        known = differences_of(self.report.kind, self.chain, call.method)
        differences = structs.replace(known, cosmetic=known.cosmetic | self.reads.ignored)
        varies, is_estimate = call.method in self.reads.varying, call.method in self.reads.estimates
        return judge(as_null(outcome, not_found), direct, differences, varies=varies, is_estimate=is_estimate)

    def _count(
        self, direct: Mapping[Call, Mapping[Reference, Outcome]], offered: Sequence[Call], sent: int
    ) -> None:
        report = self.report
        report.calls += len(offered)
        report.requests += sent
        for call, outcomes in direct.items():
            is_served = any(not each.error for each in outcomes.values())
            if is_served and call.method not in report.served:
                report.served.append(call.method)
            if (is_served or call not in offered) and call.method in report.not_compared:
                report.not_compared.remove(call.method)
