"""When a call with `prefer_trusted` goes to which node, and what that shows about the trusted nodes."""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from typing import Any

import pytest

from nodegate.haproxy.contract.attempts import parse_attempts
from nodegate.haproxy.contract.decision import AccountLimits, AllowedCall, CallSummary, Decision, Outcome
from nodegate.haproxy.contract.headers import ANSWERED, PICK, PREFERENCE, RULE, TRIED
from nodegate.model.call_stats import CallOutcome, RetryReason
from nodegate.model.node_errors import Classification, ErrorClass
from nodegate.relay.requests.sending.acceptance import NO_ERROR, Verdict, verdict_on
from nodegate.relay.requests.sending.preference import PreferredCall, Sent

HOUR = 3600.0
OWN = "own"
STAND_IN = "stand-in"


class VirtualLoop(asyncio.SelectorEventLoop):
    """Skips to its next timer instead of waiting."""

    def __init__(self) -> None:
        self.now = 0.0
        loop = self

        class Skipping(selectors.DefaultSelector):
            def select(self, timeout: float | None = None) -> Any:
                assert timeout is not None, "nothing will ever happen"
                loop.now += timeout
                return super().select(0)

        super().__init__(Skipping())

    def time(self) -> float:
        return self.now


@dataclass
class Node:
    """`outcome` is "result", "client" for the client's own error, "unsent", or a fault."""

    outcome: str = "result"
    seconds: float = 0.1
    flags: str = "tr"
    in_doubt_at: float = HOUR


@dataclass
class Pool:
    """The node `OWN` is the client's, and a third party's."""

    nodes: dict[str, Node]
    is_known: bool = True
    sent: list[tuple[str, float]] = field(default_factory=list)
    tried: list[str] = field(default_factory=list)
    open: list[str] = field(default_factory=list)
    counted: list[str] = field(default_factory=list)

    async def trusted(self, *_: object) -> Mapping[str, str] | None:
        now = asyncio.get_running_loop().time()
        flags = {name: each.flags + "d" * (now >= each.in_doubt_at) for name, each in self.nodes.items()}
        return {name: flags[name] for name in flags if name not in {OWN, STAND_IN}} if self.is_known else None

    def claim(self, *_: object) -> nullcontext[None]:
        return nullcontext()

    def count(self, _: str, lines: Sequence[str]) -> None:
        for line in lines:
            server, outcome, _, *rest = line.split()
            failure = (rest[0], rest[2]) if outcome == "preferred-failed" else ()
            self.counted.append(" ".join((server, outcome.removeprefix("preferred-"), *failure)))

    async def send(self, headers: Mapping[str, str]) -> Sent[str]:
        preference, _, name = headers.get(PREFERENCE, "trusted a").partition(" ")
        name = STAND_IN if preference == "overdue" and name else name or OWN
        node = self.nodes[name]
        self.sent.append((name, round(asyncio.get_running_loop().time(), 1)))
        self.tried = [each.server for each in parse_attempts(headers.get(TRIED, ""))]
        await asyncio.sleep(node.seconds)
        self.open.append(name)
        verdict = {
            "result": Verdict(server=name, is_result=True),
            "client": Verdict(server=name),
            "unsent": Verdict(fault=RetryReason.FAILED, is_unsent=True),
        }.get(node.outcome) or Verdict(server=name, fault=RetryReason(node.outcome))
        return Sent(name, verdict, lambda: self.open.remove(name))

    def call(
        self, *, is_repeatable: bool = True, class_: str = "write", timeout: int = 45
    ) -> tuple[str, float]:
        """Return the node whose response the client gets, and when."""
        allowed = AllowedCall(idempotent=False, timeout_ms=1000 * timeout, rate_key="kind/pay")
        summary = CallSummary(class_=class_)
        decision = Decision(
            outcome=Outcome.ALLOWED, limits=AccountLimits(1, 1, 1), allowed=allowed, call=summary
        )
        with asyncio.Runner(loop_factory=VirtualLoop) as runner:
            name = runner.run(
                PreferredCall(self, "main", decision, self.send, is_repeatable=is_repeatable).run()
            )
            assert (self.open, asyncio.all_tasks(runner.get_loop())) == ([name], set())
            return name, round(runner.get_loop().time(), 1)

    @property
    def reached(self) -> str:
        return " ".join(name for name, _ in self.sent)


def pool_of(own: Node | None = None, **trusted: Node) -> Pool:
    return Pool(trusted | {OWN: own or Node(), STAND_IN: Node("unsent")})


@pytest.mark.parametrize(("outcome", "counted"), [("result", ["a served"]), ("client", [])])
@pytest.mark.parametrize("seconds", [0.1, 3.9])
def test_a_trusted_nodes_response_is_final(outcome: str, counted: list[str], seconds: float) -> None:
    pool = pool_of(a=Node(outcome, seconds), b=Node())
    assert (pool.call(), pool.reached, pool.counted) == (("a", seconds), "a", counted)


def test_a_trusted_nodes_own_client_gets_a_stand_in_if_the_doubt_begins_after_its_wait() -> None:
    pool = pool_of(Node("unsent"), a=Node(seconds=30, in_doubt_at=8))
    send = pool.send

    async def with_stand_in(headers: Mapping[str, str]) -> Sent[str]:
        if asyncio.get_running_loop().time() >= 8:
            pool.nodes[OWN] = Node()
        return await send(headers)

    pool.send = with_stand_in
    assert (pool.call(), pool.sent) == ((OWN, 8.2), [("a", 0), (OWN, 7), (OWN, 8.1)])


@pytest.mark.parametrize(
    ("stand_in", "in_doubt_at", "outcome"),
    [
        ("result", 6, (STAND_IN, 6.1)),
        ("result", 2, (STAND_IN, 2.1)),
        ("result", HOUR, (OWN, 30)),
        ("unsent", 6, (OWN, 30)),
    ],
)
def test_a_call_in_a_full_trusted_nodes_usual_queue_gets_a_stand_in_once_that_is_in_doubt(
    stand_in: str, in_doubt_at: float, outcome: tuple[str, float]
) -> None:
    pool = pool_of(Node(seconds=30), a=Node(flags="t", in_doubt_at=in_doubt_at))
    pool.nodes[STAND_IN] = Node(stand_in)
    assert (pool.call(), pool.counted) == (outcome, [])


def test_the_search_for_a_stand_in_ends() -> None:
    pool = pool_of(Node("unsent"), a=Node(seconds=30, in_doubt_at=1))
    assert (pool.call(), pool.reached) == (("a", 30), "a own own own")


def test_a_failed_call_goes_to_each_trusted_node_and_then_to_the_clients_own() -> None:
    pool = pool_of(a=Node("refused"), b=Node("internal"), c=Node("pruned"))
    assert (pool.call(), pool.reached, pool.tried) == ((OWN, 0.4), "a b c own", ["a", "b", "c"])
    assert pool.counted == ["a failed refused own", "b failed internal own"]


@pytest.mark.parametrize("own", [Node("internal"), Node("client"), Node(seconds=5)])
def test_a_failure_counts_only_if_another_node_serves_the_call_promptly(own: Node) -> None:
    pool = pool_of(own, a=Node("internal"))
    assert (pool.call()[0], pool.counted) == (OWN, [])


def test_the_client_gets_the_trusted_nodes_error_if_no_other_node_may_be_tried() -> None:
    assert pool_of(Node("unsent"), a=Node("refused")).call()[0] == "a"


@pytest.mark.parametrize(
    ("flags", "is_repeatable", "reached"),
    [("t", True, OWN), ("trdl", True, OWN), ("trd", True, "a"), ("trd", False, OWN), ("tr", False, "a")],
)
def test_a_node_that_is_full_or_failing_is_passed_over(flags: str, is_repeatable: bool, reached: str) -> None:
    pool = pool_of(a=Node(flags=flags))
    pool.call(is_repeatable=is_repeatable)
    assert pool.reached == reached


@pytest.mark.parametrize(
    ("in_doubt_at", "options", "raced_at"),
    [(HOUR, {}, 7), (0, {}, 4), (5.2, {}, 5.5), (HOUR, {"class_": "read"}, 2), (HOUR, {"timeout": 10}, 5)],
)
def test_the_clients_node_also_gets_a_call_that_waits_too_long(
    in_doubt_at: float, options: dict[str, Any], raced_at: float
) -> None:
    pool = pool_of(a=Node(seconds=HOUR, in_doubt_at=in_doubt_at), b=Node())
    assert pool.call(**options) == (OWN, raced_at + 0.1)
    assert (pool.sent, pool.counted) == ([("a", 0), (OWN, raced_at)], ["a overdue", "a failed failed own"])


@pytest.mark.parametrize("own", [Node(seconds=9), Node("client"), Node("internal"), Node("unsent")])
def test_a_slow_payment_is_not_cancelled_unless_the_clients_node_has_a_result(own: Node) -> None:
    pool = pool_of(own, a=Node(seconds=9))
    assert (pool.call(), pool.reached, pool.counted) == (("a", 9), "a own", ["a overdue", "a served"])


def test_the_clients_node_gets_a_payment_once_although_the_slow_node_then_fails_it() -> None:
    pool = pool_of(Node(seconds=3), a=Node("internal", 8), b=Node())
    assert (pool.call(), pool.reached) == ((OWN, 10), "a own")


@pytest.mark.parametrize(
    ("node", "counted"),
    [(Node("internal"), ["a failed internal -"]), (Node("client", 20), ["a overdue", "a failed failed -"])],
)
def test_a_call_that_may_not_be_repeated_reaches_one_node(node: Node, counted: list[str]) -> None:
    pool = pool_of(a=node, b=Node())
    assert (pool.call(is_repeatable=False)[0], pool.reached, pool.counted) == ("a", "a", counted)


def test_even_such_a_call_goes_on_if_it_has_reached_no_trusted_node() -> None:
    pool = pool_of(a=Node("unsent"))
    assert (pool.call(is_repeatable=False)[0], pool.tried, pool.counted) == (OWN, [], [])


def test_a_call_is_left_to_an_haproxy_that_does_not_describe_its_trusted_nodes() -> None:
    pool = Pool({"a": Node("internal", 30), OWN: Node()}, is_known=False)
    assert (pool.call(), pool.reached, pool.counted) == (("a", 30), "a", [])


def error(outcome: str, error_class: ErrorClass | None = None) -> Classification:
    return Classification(outcome=CallOutcome(outcome), error_class=error_class)


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        ({}, "result"),
        ({"grpc_status": "0"}, "result"),
        ({"found": error("client")}, "client"),
        ({"grpc_status": "3"}, "client"),
        ({"body": b'{"errors":[{"extensions":{"code":"BAD_USER_INPUT"}}]}'}, "client"),
        ({"status": 429, "headers": {RULE: "budget-10s"}}, "client"),
        ({"status": 504, "headers": {RULE: "timeout"}}, "client"),
        ({"status": 429}, "refused"),
        ({"status": 429, "headers": {RULE: "provider-rate"}}, "refused"),
        ({"found": error("client", ErrorClass.TIMEOUT)}, "refused"),
        ({"grpc_status": "8"}, "refused"),
        ({"body": b'{"errors": [{"extensions": {"code": "REQUEST_TIMEOUT"}}]}'}, "refused"),
        ({"body": b'{"errors":[{"extensions":{"code":"INTERNAL_SERVER_ERROR"}}]}'}, "internal"),
        ({"found": error("missing")}, "missing"),
        ({"status": 502, "headers": {RULE: "node-failed"}}, "failed"),
        ({"headers": {RULE: "block-unavailable"}}, "older"),
        ({"status": 503, "headers": {RULE: "no-node"}}, "unsent"),
        ({"status": 404, "headers": {PICK: "0"}}, "unsent"),
    ],
)
def test_only_a_nodes_failure_lets_a_call_go_on(response: dict[str, Any], expected: str) -> None:
    verdict = verdict_on(
        **{"status": 200, "headers": {ANSWERED: "1 a"}, "body": b"", "found": NO_ERROR} | response
    )
    name = "unsent" if verdict.is_unsent else verdict.fault or ("result" if verdict.is_result else "client")
    assert name == expected
