"""`Decision` against the real guard's output: parsing loses nothing, and each change touches only its own fields."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from guard.cases import cases
from guard.engines import HONEST
from guard.policies import shipped, varied
from guard.strategies import bodies, heads, heights
from nodegate.haproxy.contract.decision import (
    CachedFor,
    Decision,
    DecisionField,
    Outcome,
    Refusal,
    internal_call_line,
)
from nodegate.haproxy.guard.library import Guard
from nodegate.model import Heights
from nodegate.policy.compiler.program import program_parts
from nodegate.policy.values import Policy

POLICIES = varied()
PEERS = st.sampled_from(["", "127.0.0.1", "198.51.100.1", "2001:db8::7"])
MANY = settings(max_examples=100, suppress_health_check=list(HealthCheck))


class Recording(Guard):
    """Remembers the library's last output."""

    output = ""

    def __init__(self, policy: Policy) -> None:
        super().__init__(policy.kind, program_parts(policy))

    def _invoke(self, *arguments: Any, **keywords: Any) -> str:
        self.output = super()._invoke(*arguments, **keywords)
        return self.output


@pytest.fixture(scope="module", params=sorted(POLICIES))
def native(request: pytest.FixtureRequest) -> Recording:
    return Recording(POLICIES[request.param])


@MANY
@given(
    head=heads | st.just(("POST", b"/", HONEST)),
    body=bodies,
    known=heights,
    peer=PEERS,
    missing=st.integers(0, 1),
)
def test_any_decision_survives_a_round_trip(
    native: Recording, head: Any, body: bytes, known: Heights, peer: str, missing: int
) -> None:
    method, target, headers = head
    decision = native.validate(
        method, target, headers, body, heights=known, size=len(body) + missing, peer=peer
    )
    assert decision.serialize() == native.output


def test_the_decisions_on_the_corpus_survive_a_round_trip(native: Recording) -> None:
    for case in cases():
        assert native.validate_body(case.body, heights=Heights(head=1000)).serialize() == native.output


@MANY
@given(parts=st.lists(bodies, min_size=1, max_size=3), known=heights, peer=PEERS)
def test_the_calls_of_a_batch_agree_with_their_decisions(
    native: Recording, parts: list[bytes], known: Heights, peer: str
) -> None:
    for call in native.validate_calls(HONEST, b"[%b]" % b",".join(parts), heights=known, peer=peer):
        decision = call.decision
        allowed = call.decision.allowed
        assert decision.serialize() == call.serialized
        assert call.id == decision.id
        assert call.route is decision.route
        assert call.is_read_only == (allowed is None or allowed.idempotent)
        assert call.is_cacheable == (allowed is not None and allowed.cached_for is not CachedFor.NOTHING)


def test_a_change_touches_only_its_own_fields() -> None:
    decision = Recording(shipped("evm")).validate_body(b'{"jsonrpc":"2.0","id":1,"method":"eth_chainId"}')

    def changed(other: Decision) -> set[DecisionField]:
        assert Decision.parse(other.serialize()) == other
        before, after = (each.serialize().partition("\n")[0] for each in (decision, other))
        return {field for field in DecisionField if field.of(before) != field.of(after)}

    assert changed(decision.uncached()) == {DecisionField.CACHED_FOR}
    assert changed(decision.admitted(rates_counted=False)) == {DecisionField.CACHED_FOR}
    assert changed(decision.without_cost()) == {DecisionField.COST}
    assert changed(decision.in_lane("history")) == {DecisionField.OTHER_LANE}
    refused = decision.refused(Refusal(rule="body-late", status=408, code=-32600, reason="a|b"))
    assert Decision.parse(refused.serialize()) == refused
    assert (refused.outcome, refused.limits) == (Outcome.REFUSED, decision.limits)


def test_the_gateways_own_call_is_free_unlimited_and_idempotent() -> None:
    fields = "1000" + "0" * 26 + "0005000" + "0001" + "0" * 40 + "1"
    assert internal_call_line("eth_blockNumber", timeout=5000) == f"ok{'9' * 30}{fields}/eth_blockNumber"
