"""Rule evaluation: runs all checks on the facts of one host. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from nodegate.host.doctor import machine, openings, running
from nodegate.host.doctor.facts import Check, Expect, HostFacts, Inconclusive, Result, State
from nodegate.host.rules import RULES

_FUNCTIONS = vars(openings) | vars(machine) | vars(running)
CHECKS: Mapping[str, Check] = {rule.id: _FUNCTIONS[rule.id.replace("-", "_")] for rule in RULES}
"""Rule id → its check, which is the function of the same name."""


def evaluate_facts(facts: HostFacts, expect: Expect) -> tuple[Result, ...]:
    """Evaluate the applicable rules in table order. Never raises, even for malformed facts."""
    results = []
    for rule in RULES:
        try:
            outcome = CHECKS[rule.id](facts, expect)
        except Inconclusive as error:
            results.append(Result(rule=rule, state=State.UNKNOWN, text=str(error)))
        except (LookupError, TypeError, ValueError, AttributeError, ArithmeticError, RecursionError) as error:
            text = f"the host's facts have an unexpected form ({type(error).__name__}: {error})"
            results.append(Result(rule=rule, state=State.UNKNOWN, text=text))
        else:
            if outcome is not None:
                state = State.PASS if outcome.passed else State.FAIL
                results.append(Result(rule=rule, state=state, text=outcome.text))
    return tuple(results)
