"""The preference for trusted nodes (`prefer_trusted`) never leaves clients worse off than no preference.

Its two gateways and 56 nodes use most of two cores, so it runs with the consistency suite, on an idle machine."""

from __future__ import annotations

import asyncio

import pytest

from support.dataplane.preference import (
    CALLS,
    Call,
    errors_of,
    pools_of,
)

pytestmark = pytest.mark.scenario

STATES = ("slow", "hung", "erroring", "rate-limiting", "full", "small", "dead")


@pytest.mark.parametrize("call", CALLS, ids=lambda call: f"{call.kind} {call.name}")
async def test_the_preference_never_has_more_errors_after_ten_seconds(call: Call) -> None:
    async with (
        pools_of(call, call.policy(is_preferred=True), STATES) as (_, preferring),
        pools_of(call, call.policy(is_preferred=False), STATES) as (_, plain),
    ):
        pools = [*preferring.values(), *plain.values()]
        for form in call.forms:
            assert not any(
                await asyncio.gather(*(errors_of(pool, pool.other_clients[:2], form) for pool in pools))
            )
        assert [pool.volunteers_calls for pool in preferring.values()] == [0] * len(STATES)
        assert all(pool.volunteers_calls for pool in plain.values())
        await asyncio.gather(*(pool.endure(pool.name) for pool in pools))
        # Within this block, a failure prints the gateways' logs.
        counts = {
            state: (len(preferring[state].late_errors), len(plain[state].late_errors)) for state in STATES
        }
        print("errors with and without the preference:", counts)
        for state, pool in preferring.items():
            assert len(pool.late_errors) <= len(plain[state].late_errors), (state, pool.late_errors)
            assert [each for each in pool.late_errors if each[0] in pool.other_clients] == [], state
        assert plain["hung"].late_errors
