"""Explains one request of the access log: client, method, decision and timing. Pure.

Codes of termination: HAProxy's configuration manual, "Session state at disconnection".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import asdict

from pydantic import Field

from nodegate.common.model.lanes import PAST
from nodegate.core.access_line import AccessLine, document
from nodegate.core.views.formats import plural
from nodegate.core.views.models import View
from nodegate.core.views.requests import asked_for

ENDED_BY: Mapping[str, str] = {
    "-": "nobody cut it short",
    "C": "the client broke it off",
    "S": "the node broke it off or refused it",
    "P": "the gateway ended it by one of its rules",
    "L": "the gateway answered it by itself",
    "R": "the gateway ran out of something (memory, sockets, ports)",
    "I": "an error inside HAProxy ended it",
    "D": "the gateway ended it because the node went down",
    "U": "the gateway ended it because a better node came back",
    "K": "an operator ended it",
    "c": "the client was silent for too long",
    "s": "the node was silent for too long",
}
"""First letter of the code."""

STAGE: Mapping[str, str] = {
    "-": "at the end",
    "R": "while the client sent its request",
    "Q": "while it waited for a free place",
    "C": "while the gateway connected to the node",
    "H": "while the gateway waited for the node's answer to begin",
    "D": "while the answer was on its way",
    "L": "while the last of the answer was being sent to the client",
    "T": "while the client was held up on purpose",
}
"""Second letter of the code."""

TOGETHER: Mapping[str, str] = {
    "--": "ended as it should",
    "LR": "the gateway answered it by itself",
    "PR": "the gateway refused it",
    "cR": "the client took too long to send its request",
    "CR": "the client went away before it had sent its request",
    "CQ": "the client went away while it waited for a free place",
    "sQ": "no node had a free place in time",
    "SC": "the node refused the connection",
    "sC": "the node could not be reached in time",
    "SH": "the node closed the connection without an answer",
    "sH": "the node did not answer in time",
    "SD": "the node closed the connection in mid-answer",
    "sD": "the node stalled in mid-answer",
    "CD": "the client went away before it had the whole answer",
    "cD": "the client did not take its answer in time",
}
"""Codes whose letters together say it more plainly."""


class Termination(View):
    """How HAProxy says that a request ended."""

    code: str
    text: str


class Stretch(View):
    """Where some of the time went."""

    name: str = Field(description="queue, connect, node (until its answer began), rest")
    ms: int


class Explanation(View):
    """The answer to "why": sentences for people, and the line of the log they come from."""

    id: str
    asked: str = Field(description="who asked what, and when")
    outcome: str = Field(description="what became of it")
    rule: str | None = Field(description="rule or limit behind a refusal or a failure")
    reason: str | None = Field(None, description="what the client was told")
    limit: str | None = Field(description="that rule or limit with its number, by the policy in force now")
    node: str | None
    alias: str | None = Field(None, description="what the client was told the node is called; null: its id")
    times: tuple[Stretch, ...] = ()
    total_ms: int | None = None
    retries: int | None = None
    termination: Termination | None = None
    websocket: str | None = Field(None, description="the WebSocket that the call came through")
    batch: tuple[str, ...] = Field(
        (), description="what became of the other calls of its batch, or of the latest ones of its WebSocket"
    )
    advice: tuple[str, ...] = Field((), description="what to do, if anything")
    line: Mapping[str, str | int | float | None] = Field(description="the line of the access log")


def termination(code: str) -> Termination:
    """A code such as `sH--` in words; letters that are not known are said to be so."""
    letters = (code + "--")[:2]
    first, second = letters[0], letters[1]
    by = ENDED_BY.get(first, f"the letter {first!r} is not known")
    stage = STAGE.get(second, f"the letter {second!r} is not known")
    apart = stage if first == "-" else by if second == "-" else f"{by}, {stage}"
    return Termination(code=code, text=TOGETHER.get(letters, apart))


def main_line(lines: tuple[AccessLine, ...]) -> tuple[AccessLine, tuple[AccessLine, ...]]:
    """Splits a batch's lines (newest first) into the one to explain and the others, in order of time. The one to explain is
    the first that was refused, else the first that failed, else the newest."""
    oldest_first = lines[::-1]
    unwell = [line for word in ("refused", "failed") for line in oldest_first if line.verdict == word]
    line = (*unwell, lines[0])[0]
    return line, tuple(other for other in oldest_first if other is not line)


def explain(
    line: AccessLine,
    *,
    limit: str | None = None,
    remedy: str | None = None,
    others: tuple[AccessLine, ...] = (),
) -> Explanation:
    """The line in words. `limit` is what the policy says of the rule that ended it, `remedy` what an
    operator could do about it, `others` are the other lines of its batch."""
    found = {
        "asked": asked(line),
        "outcome": _outcome(line),
        "limit": None if limit == line.reason else limit,  # the client was told as much
        "times": _times(line),
        "termination": None if line.termination is None else termination(line.termination),
        "websocket": next((each.websocket for each in (line, *others) if each.websocket is not None), None),
        "batch": _others(others),
        "advice": _advice(line, remedy),
        "line": document(line),
    }
    return Explanation(**(asdict(line) | found))


def _others(lines: tuple[AccessLine, ...]) -> tuple[str, ...]:
    """What became of each; of a WebSocket, which may have thousands, equal ones together."""
    calls = [line for line in lines if line.status != UPGRADED]
    texts = [f"{line.method or 'a call'}: {_outcome(line)}" for line in calls]
    if not any(line.websocket for line in calls):
        return tuple(texts)
    return tuple(
        text + (f" ({number} times)" if number > 1 else "")
        for text, number in Counter(texts).most_common(MOST_OTHERS)
    )


def asked(line: AccessLine) -> str:
    who = line.client
    if line.peer is not None and line.peer != line.client:
        who += f" (through the proxy {line.peer})"
    if line.key is not None:
        who += f" with the key {line.key}"
    if line.websocket is not None:
        who += f" in the WebSocket {line.websocket}"
    where = f" of the pool {line.pool}" if line.pool is not None else ""
    facts = [f"class {line.class_}"] if line.class_ is not None else []
    facts += [plural(line.cost, "unit")] if line.cost is not None else []
    facts += [f"lane {line.lane}"] if line.lane not in {None, line.class_} else []
    aside = f" ({', '.join(facts)})" if facts else ""
    return f"{who} asked for {asked_for(line)}{aside}{where} at {line.time}"


def _outcome(line: AccessLine) -> str:
    status = f" with status {line.status}" if line.status is not None else ""
    if line.verdict == "served":
        by = f"served by {line.node}" if line.node is not None else "answered"
        past = PAST.get(line.lane or "")
        able = f", one of the nodes that have {past}," if past and line.node else ""
        return f"{by}{able}{' from the cache' if line.cache is not None else ''}{status}"
    if line.verdict == "refused":
        by = f" by the rule {line.rule}" if line.rule is not None else ""
        return f"refused{by}{status}"
    where = f"at {line.node}" if line.node is not None else "before a node was reached"
    rule = f" (rule {line.rule})" if line.rule is not None else ""
    return f"failed {where}{status}{rule}"


def _times(line: AccessLine) -> tuple[Stretch, ...]:
    known = (("queue", line.queue_ms), ("connect", line.connect_ms), ("node", line.response_ms))
    times = [Stretch(name=name, ms=value) for name, value in known if value is not None]
    rest = (line.total_ms or 0) - sum(stretch.ms for stretch in times)
    silent = line.connect_ms is not None and line.response_ms is None  # the node has not begun to answer
    return (
        (*times, Stretch(name="node" if silent else "rest", ms=rest)) if times and rest > 0 else tuple(times)
    )


def _advice(line: AccessLine, remedy: str | None) -> list[str]:
    found = [remedy] if remedy is not None else []
    code = (line.termination or "") + "--"
    first, second = code[0], code[1]
    # Only a policy's line has the kind: that of the policy.
    advice = _ADVICE if line.kind is not None else {**_ADVICE, **_WITHOUT_POLICY}
    texts = [text for when, text in advice.items() if when in {first + second, f"{first}?"}]
    found += [text.replace("pools.NAME", f"pools.{line.pool or 'NAME'}") for text in texts]
    if line.verdict == "served" and line.node is not None and (line.status or 0) >= 400:
        found.append("status and body are the node's own; the gateway let the request through")
    if line.verdict == "failed" and (past := PAST.get(line.lane or "")):
        found.append(f"it reads {past}, which only some nodes have: see `nodegate nodes list --json`")
    if line.retries:
        where = ", the last one at another node" if line.moved else ""
        tries = "one more try" if line.retries == 1 else f"{line.retries} more tries"
        found.append(f"it took {tries}{where}; `nodegate nodes list` shows which nodes fail")
    slow = max(_times(line), key=lambda stretch: stretch.ms, default=None)
    if line.verdict == "served" and slow is not None and slow.ms >= SLOW_MS:
        found.append(_SLOW[slow.name])
    return found


UPGRADED = 101
"""The status of a request that opened a WebSocket."""

MOST_OTHERS = 10
"""Different outcomes that are told of the calls of a WebSocket."""

SLOW_MS = 1000
"""Milliseconds from which on a stretch of time is worth a word."""

_SLOW: Mapping[str, str] = {
    "queue": "it waited for a free place: add nodes, or let them have more requests at once",
    "connect": "reaching the node took long: look at the network and at the node's backlog",
    "node": "the node took long to answer: `nodegate nodes show` tells how it is",
    "rest": "most of the time went into carrying request and answer: the client's line is slow, or much was sent",
}

_ADVICE: Mapping[str, str] = {
    "C?": "nothing to do here: the client went away before it had its answer",
    "c?": "the client was too slow; gateway.client_timeout says how long it may be silent",
    "sQ": "all places were taken: add nodes, or raise the concurrency or queue_timeout of its class",
    "sH": "the node was slower than the policy allows the method: look at the node before you allow more",
    "sC": "the node could not be reached in time: pools.NAME.connect_timeout, and the node's network",
    "sD": "the node stalled in mid-answer: look at the node's own log",
    "SC": "the node refused the connection: is it running, and does it listen on that address?",
    "SH": "the node closed the connection without an answer: look at the node's own log",
    "SD": "the node closed the connection in mid-answer: look at the node's own log",
    "R?": "raise the limits of the gateway's process (ulimit -n), or gateway.maxconn",
    "I?": "HAProxy's own log has more; please report it",
}
"""By both letters of the termination code; `X?` is any second letter."""

_WITHOUT_POLICY: Mapping[str, str] = {
    "sQ": "all places were taken: add nodes, or raise pools.NAME.maxconn or pools.NAME.queue_timeout",
    "sH": "the node was silent for longer than pools.NAME.server_timeout: look at the node, or raise that",
}
"""The same where the settings of the pool decide and not a policy."""
