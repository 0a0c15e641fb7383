"""Why requests are never answered: a table of likely causes, with what the operator can do. Pure.

The shipped policies know which commands are heavy, and which no client should call.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from functools import cache

from nodegate.core.policy.values import Policy
from nodegate.core.views.formats import span
from nodegate.enforcement.dry_run import GuardRequest, guard
from nodegate.nodes.kinds import adapters, conventions_of
from nodegate.nodes.kinds.policies import load_policy
from nodegate.tools.host.capture.tally import OTHERS, Silence

APPROVE = "getTransactionsToApprove"
LOCKED = frozenset({"attachToTangle", "findTransactions", "getTips", "getTrytes"})
"""Commands that share a lock with APPROVE: the synchronized methods of IRI's API."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Cause:
    """Why requests wait. `rule` is the rule that refuses them, as in X-Nodegate-Rule, and `key` the setting of the shipped
    policy of `kind` that it comes from; both are empty for none. `{see}` in the advice names them."""

    name: str
    words: str = ""
    advice: str
    rule: str = ""
    key: str = ""
    kind: str = "iri"


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """What an operator should know: `count` requests of `command`, whose waits are in seconds."""

    cause: str
    command: str
    count: int
    shortest: float
    longest: float
    rule: str
    key: str
    text: str


STALL = Cause(
    name="old-reference-stall",
    words="the old-reference stall",
    advice="the node walks from it for minutes and holds the lock that other commands need; {see}, and restart the node "
    "to be rid of the walks",
    rule="body-pattern",
    key="body.denied",
)
BEHIND = Cause(
    name="behind-the-stall",
    words="they wait behind the stall",
    advice="they need what getTransactionsToApprove holds, and end with it",
    rule="body-pattern",
    key="body.denied",
)
TIP_SELECTION = Cause(
    name="tip-selection",
    words="tip selection takes too long",
    advice="few at once and a bounded depth keep it short; {see}",
    rule="queue",
    key="methods.getTransactionsToApprove.concurrency",
)
PROOF_OF_WORK = Cause(
    name="proof-of-work",
    words="proof of work on the node",
    advice="it takes whole cores, one request after the other; {see}",
    rule="method-denied",
    key="methods.attachToTangle.deny",
)
UNANSWERED = Cause(
    name="unanswered",
    advice="the node takes the request and never answers it: look at its threads and its database",
)


def findings_of(silences: list[Silence], commands: Collection[str] = ()) -> tuple[Finding, ...]:
    """One finding for each command without answers, the most first. `commands` are all that were seen: they tell of which
    kind the node is."""
    stalled = any(silence.command == APPROVE and silence.reference for silence in silences)
    found = [_finding(silence, _cause(silence, stalled, commands)) for silence in silences]
    return tuple(sorted(found, key=lambda finding: (finding.cause != STALL.name, -finding.count)))


def _cause(silence: Silence, stalled: bool, commands: Collection[str]) -> Cause:
    if silence.command == APPROVE:
        return STALL if silence.reference else TIP_SELECTION
    if stalled and silence.command in LOCKED:
        return BEHIND
    if silence.command == "attachToTangle":
        return PROOF_OF_WORK
    return _by_policy(silence.command, commands) or UNANSWERED


def _finding(silence: Silence, cause: Cause) -> Finding:
    reference = " with a reference" if cause is STALL else ""
    words = f": {cause.words}" if cause.words else ""
    advice = cause.advice.replace(
        "{see}", f"see policy rule {cause.rule} ({cause.key} of policy {cause.kind})"
    )
    return Finding(
        cause=cause.name, command=silence.command, count=silence.count, shortest=silence.shortest,
        longest=silence.longest, rule=cause.rule, key=cause.key,
        text=f"{silence.count:,} {silence.command}{reference} unanswered for > {span(silence.shortest)}{words}; {advice}",
    )  # fmt: skip


def _by_policy(command: str, commands: Iterable[str]) -> Cause | None:
    """What the policy of the kind that knows most of `commands` says of one. None where no policy knows any, and for a
    method that is neither closed nor costly."""
    known = {
        policy.kind: sum(_method(policy, name) is not None for name in commands) for policy in _policies()
    }
    policy = max(_policies(), key=lambda policy: known[policy.kind], default=None)
    if policy is None or not known[policy.kind]:
        return None
    name = _method(policy, command)
    if name is None and (command == OTHERS or (" " in command) != (policy.form == "rest")):
        return None  # no method's name, but a path, or what was not told apart
    method = policy.unlisted if name is None else policy.methods[name]
    closed = ("closed-method", "a method that no stranger should call", "close it; {see}")
    if name is None and policy.default == "deny":
        rule, key = "method-unknown" if policy.form != "rest" else "path-unknown", "default"
        cause, words, advice = closed
    elif method.deny:
        rule, key = "method-denied", f"methods.{name}.deny"
        cause, words, advice = closed
    elif method.class_ in _COSTLY:
        own = method.concurrency is not None
        rule, key = "queue", f"methods.{name}.concurrency" if own else f"classes.{method.class_}.concurrency"
        cause, words, advice = _COSTLY[method.class_]
    else:
        return None
    return Cause(name=cause, words=words, advice=advice, rule=rule, key=key, kind=policy.kind)


_COSTLY = {
    "pow": ("proof-of-work", "proof of work on the node", "it takes whole cores; {see}"),
    "heavy": (
        "heavy-method",
        "a method that costs the node much",
        "few at once leave it time for the others; {see}",
    ),
}


@cache
def _policies() -> tuple[Policy, ...]:
    return tuple(load_policy(kind).policy for kind in adapters() if conventions_of(kind).guarded)


def _method(policy: Policy, command: str) -> str | None:
    """The policy's name for a command, None if it does not list it. Paths have `{id}` where numbers and hashes were."""
    if command in policy.methods:
        return command
    method, space, path = command.partition(" ")
    if policy.form != "rest" or not space:
        return None
    target = path.replace("{id}", "0").encode()
    headers = tuple((name, value.encode()) for name, value in conventions_of(policy.kind).headers.items())
    verdict = guard(policy, GuardRequest(method=method, target=target, headers=headers))
    return verdict.method or (verdict.facts.method if verdict.facts is not None else None)
