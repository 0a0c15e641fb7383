"""Diagnosis of unanswered requests: likely causes and advice. Pure.

The shipped policies define which commands are heavy and which no client should call.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from functools import cache

from nodegate.base.chains import ORIGINAL_KIND
from nodegate.base.text.formats import span
from nodegate.host.capture.tally import OTHERS, UnansweredGroup
from nodegate.kinds import adapters, conventions_of
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.dry_run import GuardRequest, validate_request
from nodegate.policy.values import Policy

APPROVE = "getTransactionsToApprove"
LOCKED = frozenset({"attachToTangle", "findTransactions", "getTips", "getTrytes"})
"""IRI commands that wait for the same lock as getTransactionsToApprove, because they are synchronized methods."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Cause:
    """A reason why requests hang, with advice for the operator.

    `rule` names the firewall rule that refuses such requests, as in the header X-Nodegate-Rule. `key` is that rule's
    setting in the default policy for the node kind `kind`. Both may be empty. The placeholder `{see}` in `advice` is
    replaced with a reference to the rule and its setting."""

    name: str
    summary: str = ""
    advice: str
    rule: str = ""
    key: str = ""
    kind: str = ORIGINAL_KIND


@dataclass(frozen=True, slots=True, kw_only=True)
class CaptureFinding:
    """A diagnosis for `count` unanswered requests of `command`; wait times are in seconds."""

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
    summary="the old-reference stall",
    advice="the node walks from it for minutes and holds the lock that other commands need; {see}, and restart the node "
    "to end the walks",
    rule="body-pattern",
    key="body.denied",
)
BEHIND = Cause(
    name="behind-the-stall",
    summary="they wait behind the stall",
    advice="they need what getTransactionsToApprove holds, and end with it",
    rule="body-pattern",
    key="body.denied",
)
TIP_SELECTION = Cause(
    name="tip-selection",
    summary="tip selection takes too long",
    advice="limit its concurrency and depth; {see}",
    rule="queue",
    key="methods.getTransactionsToApprove.concurrency",
)
PROOF_OF_WORK = Cause(
    name="proof-of-work",
    summary="proof of work on the node",
    advice="it takes whole cores, one request after the other; {see}",
    rule="method-denied",
    key="methods.attachToTangle.deny",
)
UNANSWERED = Cause(
    name="unanswered",
    advice="the node accepts the request and never responds: look at its threads and its database",
)
CLOSED = Cause(
    name="node-closed",
    summary="the node closed the connection",
    advice="it has probably ended or restarted: look at its log, and for the OOM killer in `journalctl -k`",
)

MIN_HANG_SECONDS = 5.0
"""If the node closes a connection after a request has waited this long, the diagnosis is a hang, not the close."""


def findings_of(groups: list[UnansweredGroup], commands: Collection[str] = ()) -> tuple[CaptureFinding, ...]:
    """Diagnose each group of unanswered requests. A stall of IRI's lock comes first, then the largest groups.

    `commands` are all command names in the capture, from which the node's kind is guessed."""
    stalled = any(_cause(group, False, ()) is STALL for group in groups)
    found = [_finding(group, _cause(group, stalled, commands)) for group in groups]
    return tuple(sorted(found, key=lambda finding: (finding.cause != STALL.name, -finding.count)))


def _cause(group: UnansweredGroup, stalled: bool, commands: Collection[str]) -> Cause:
    if group.closed_by_node == group.count and group.longest < MIN_HANG_SECONDS:
        return CLOSED
    if group.command == APPROVE:
        return STALL if group.reference else TIP_SELECTION
    if stalled and group.command in LOCKED:
        return BEHIND
    if group.command == "attachToTangle":
        return PROOF_OF_WORK
    if cause := _by_policy(group.command, commands):
        return cause
    if group.closed_by_node == group.count:
        return CLOSED
    return UNANSWERED


def _finding(group: UnansweredGroup, cause: Cause) -> CaptureFinding:
    reference = " with a reference" if cause is STALL else ""
    summary = f": {cause.summary}" if cause.summary else ""
    advice = cause.advice.replace(
        "{see}", f"see policy rule {cause.rule} ({cause.key} of policy {cause.kind})"
    )
    return CaptureFinding(
        cause=cause.name,
        command=group.command,
        count=group.count,
        shortest=group.shortest,
        longest=group.longest,
        rule=cause.rule,
        key=cause.key,
        text=f"{group.count:,} {group.command}{reference} unanswered for > {span(group.shortest)}{summary}; {advice}",
    )


def _by_policy(command: str, commands: Iterable[str]) -> Cause | None:
    """Explain why `command` hangs, if a default firewall policy denies it or classes it as expensive; else None.

    `commands` are all command names in the capture. The policy that knows the most of them is used."""
    known = {
        policy.kind: sum(_method(policy, name) is not None for name in commands) for policy in _policies()
    }
    policy = max(_policies(), key=lambda policy: known[policy.kind], default=None)
    if policy is None or not known[policy.kind]:
        return None
    name = _method(policy, command)
    if name is None and (command == OTHERS or (" " in command) != (policy.form == "rest")):
        # The policy cannot judge "(others)", or a name in another style (path or method) than its own.
        return None
    method = policy.unlisted if name is None else policy.methods[name]
    if name is None and policy.default == "deny":
        rule = "method-unknown" if policy.form != "rest" else "path-unknown"
        return replace(_NOT_PUBLIC, rule=rule, key="default", kind=policy.kind)
    if method.deny:
        return replace(_NOT_PUBLIC, rule="method-denied", key=f"methods.{name}.deny", kind=policy.kind)
    if method.class_ in _COSTLY:
        table = f"classes.{method.class_}" if method.concurrency is None else f"methods.{name}"
        return replace(_COSTLY[method.class_], rule="queue", key=f"{table}.concurrency", kind=policy.kind)
    return None


_NOT_PUBLIC = Cause(
    name="closed-method", summary="a method that should not be public", advice="close it; {see}"
)
_COSTLY = {
    "pow": replace(PROOF_OF_WORK, advice="it takes whole cores; {see}"),
    "heavy": Cause(
        name="heavy-method",
        summary="an expensive method",
        advice="limit its concurrency to leave time for the others; {see}",
    ),
}


@cache
def _policies() -> tuple[Policy, ...]:
    return tuple(load_policy(kind).policy for kind in adapters() if conventions_of(kind).guarded)


def _method(policy: Policy, command: str) -> str | None:
    """The policy's name for a command, or None if unlisted. In paths, `{id}` replaces numbers and hashes."""
    if command in policy.methods:
        return command
    method, space, path = command.partition(" ")
    if policy.form != "rest" or not space:
        return None
    target = path.replace("{id}", "0").encode()
    headers = tuple((name, value.encode()) for name, value in conventions_of(policy.kind).headers.items())
    decision = validate_request(policy, GuardRequest(method=method, target=target, headers=headers))
    if decision.method:
        return decision.method
    if decision.facts is None:
        return None
    return decision.facts.method
