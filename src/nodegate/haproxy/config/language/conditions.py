"""Builders for rule conditions, `set-var` rules, and samples of the guard's decision."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.decision import DecisionField, Outcome, Part, Route
from nodegate.haproxy.contract.variables import Var

VALUES_PER_LINE = 40
"""The most values that one condition lists, because HAProxy limits the words in a line (`syntax.MAX_WORDS`)."""

IS_GRPC_POOL = "grpc_pool"
"""The ACL that matches the requests for gRPC pools. `frontend/request_rules.py` declares it if there are any."""


def cond(sample: str, *match: object) -> Words:
    """An anonymous ACL. Variables are untyped, so numeric comparisons get an explicit `-m int`."""
    if match and match[0] in {"eq", "lt", "le", "gt", "ge"}:
        match = ("-m", "int", *match)
    return words("{", sample, *match, "}")


def acl_lines(name: str, sample: str, match: str, values: Sequence[str]) -> Iterator[Words]:
    """Declare a named ACL. Unlike an anonymous one, it takes any number of values, because HAProxy joins several `acl`
    lines of the same name with `or`."""
    for start in range(0, len(values), VALUES_PER_LINE):
        yield words("acl", name, sample, "-m", match, *values[start : start + VALUES_PER_LINE])


def pools_acl_lines(name: str, pools: Iterable[str]) -> Iterator[Words]:
    """Declare a named ACL that matches the requests for any number of pools. Without pools, it is not declared."""
    return acl_lines(name, f"var({Var.POOL})", "str", sorted(pools))


def any_of(conditions: Iterable[Words]) -> Words:
    """Join conditions with `or`, skipping empty ones."""
    return tuple(word for condition in conditions if condition for word in ("or", *condition))[1:]


def if_clause(condition: Words) -> Words:
    """Return `if CONDITION` for the end of a rule, or nothing if the condition is empty."""
    if not condition:
        return ()
    return ("if", *condition)


def if_found(name: Var) -> Words:
    return cond(f"var({name})", "-m", "found")


def unless_found(name: Var) -> Words:
    return ("!", *if_found(name))


def if_equals(name: Var, *values: object) -> Words:
    return cond(f"var({name})", "-m", "str", *values)


def if_pools(pools: Sequence[str]) -> Iterator[Words]:
    """Yield conditions that together match the requests for `pools`. Each needs its own rule, because one line cannot
    list many pools."""
    for start in range(0, len(pools), VALUES_PER_LINE):
        yield if_equals(Var.POOL, *pools[start : start + VALUES_PER_LINE])


def set_var(name: Var, sample: str, *when: str) -> Words:
    return words("http-request", f"set-var({name})", sample, *if_clause(when))


def set_var_fmt(name: Var, text: str, *when: str) -> Words:
    """Set a variable to a log-format string, with samples as `%[…]`."""
    return words("http-request", f"set-var-fmt({name})", text, *if_clause(when))


def stop_if_refused() -> Words:
    """Skip the frontend's remaining rules once one has refused the request."""
    return words("http-request", "allow", "if", *if_found(Var.RULE))


def from_guard(part: str) -> str:
    """Return the sample expression for one value from the guard's decision on the request, such as `lane` or `cost`. It
    applies the converter `nodegate_PART`, and has no value if the decision lacks that part."""
    return f"var({Var.DECISION}),nodegate_{part}"


def if_guard(part: str) -> Words:
    """Return the condition that the guard's decision on the request has the value or flag `part`, such as
    `idempotent`."""
    return ("{", from_guard(part), "-m", "found", "}")


def if_lane(name: str) -> Words:
    return cond(from_guard("lane"), "-m", "str", name)


def guard_flag(flag: DecisionField) -> str:
    """Return the sample expression that extracts one flag from the guard's decision, a string in which each flag has a
    fixed position."""
    start, length = flag.value
    return f"var({Var.DECISION}),bytes({start},{length})"


def if_route(*routes: Route) -> Words:
    """Return the condition that the guard sends the request to the relay for one of the reasons in `routes`, such as a
    broadcast or the persistent cache."""
    return (*if_outcome(Outcome.FAN_OUT), *cond(from_guard(Part.ROUTE), "-m", "str", *routes))


def if_outcome(*outcomes: Outcome) -> Words:
    return ("{", f"var({Var.DECISION})", "-m", "beg", *outcomes, "}")
