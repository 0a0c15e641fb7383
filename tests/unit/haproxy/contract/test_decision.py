"""The text of a decision, on the way to the relay and back."""

from nodegate.haproxy.contract.decision import (
    AccountLimits,
    AllowedCall,
    Decision,
    DecisionField,
    Outcome,
    Route,
    Rules,
)


def test_only_the_first_trip_skips_the_rules_by_flag():
    text = Decision(
        outcome=Outcome.FAN_OUT,
        route=Route.HELD,
        limits=AccountLimits(1, 1, 1),
        allowed=AllowedCall(idempotent=True, skips_rules=True, timeout_ms=1000, rate_key="evm/m"),
    ).serialize()
    parsed = Decision.parse(text)
    returning = parsed.admitted(rates_counted=False).without_extra_rules()

    assert DecisionField.RULES.of(text) == Rules.NONE
    assert parsed.serialize() == text
    assert DecisionField.RULES.of(returning.serialize()) == Rules.BY_OUTCOME
