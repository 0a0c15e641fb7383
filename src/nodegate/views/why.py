"""Explains one request of the access log: client, method, decision and timing. Pure.

For termination codes, see "Session state at disconnection" in HAProxy's configuration manual.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import asdict
from itertools import islice
from typing import NamedTuple

from pydantic import Field

from nodegate.base.text.formats import plural
from nodegate.model import Instant, Seconds
from nodegate.model.access_line import AccessLine, line_fields
from nodegate.model.lanes import HISTORY_FEATURES
from nodegate.views.attempts import Attempt, attempts_of, earlier_attempts, superseded
from nodegate.views.models import View
from nodegate.views.requests import method_or_path

ENDED_BY: Mapping[str, str] = {
    "-": "it was not interrupted",
    "C": "the client aborted it",
    "S": "the node aborted or refused it",
    "P": "the gateway ended it by one of its rules",
    "L": "the gateway responded without contacting a node",
    "R": "the gateway ran out of a resource (memory, sockets, ports)",
    "I": "an internal HAProxy error ended it",
    "D": "the gateway ended it because the node went down",
    "U": "the gateway ended it because a better node came back",
    "K": "an operator ended it",
    "c": "the client timed out",
    "s": "the node timed out",
}
"""Who or what ended a request, by the first letter of HAProxy's termination code."""

STAGE: Mapping[str, str] = {
    "-": "at the end",
    "R": "while the client sent its request",
    "Q": "while it was queued",
    "C": "while the gateway connected to the node",
    "H": "while the gateway waited for the response headers",
    "D": "during the response transfer",
    "L": "while the end of the response was being sent to the client",
    "T": "while the client was held in the tarpit",
}
"""The stage at which a request ended, by the second letter of HAProxy's termination code."""

COMBINED: Mapping[str, str] = {
    "--": "ended normally",
    "LR": "the gateway responded without contacting a node",
    "LH": "the gateway responded in place of the node",
    "PR": "the gateway refused it",
    "cR": "the client took too long to send its request",
    "CR": "the client disconnected before it had sent its request",
    "CQ": "the client disconnected while the request was queued",
    "sQ": "timed out in the queue",
    "SC": "the node refused the connection",
    "sC": "the node could not be reached in time",
    "SH": "the node closed the connection without a response",
    "sH": "the node did not respond in time",
    "SD": "the node closed the connection mid-response",
    "sD": "the node stalled mid-response",
    "CD": "the client disconnected before the response was complete",
    "cD": "the client did not read the response in time",
}
"""Descriptions of common two-letter HAProxy termination codes. Any other code is described letter by letter: who ended
the request, and at which stage."""


class Termination(View):
    """HAProxy's termination code for a request, with a description."""

    code: str
    text: str


class Stretch(View):
    """The time spent in one phase of a request."""

    name: str = Field(description="queue, connect, node (until its response began), rest")
    ms: int


class Explanation(View):
    """An explanation of one request, with the log line that it is based on."""

    id: str
    asked: str = Field(description="the client, method and time")
    outcome: str = Field(description="served, refused or failed, with details")
    rule: str | None = Field(description="rule or limit behind a refusal or a failure")
    reason: str | None = Field(None, description="the message sent to the client")
    limit: str | None = Field(description="that rule or limit with its value in the active policy")
    node: str | None
    alias: str | None = Field(None, description="the node's name as shown to the client; null: its id")
    times: tuple[Stretch, ...] = ()
    total_ms: int | None = None
    retries: int | None = None
    attempts: tuple[Attempt, ...] = Field((), description="in order; empty unless one was discarded")
    termination: Termination | None = None
    websocket: str | None = Field(None, description="the WebSocket that the call came through")
    batch: tuple[str, ...] = Field(
        (), description="outcomes of the other calls in its batch, or of the latest ones in its WebSocket"
    )
    trace: str | None = Field(None, description="trace id of its `traceparent` header")
    same_trace: tuple[str, ...] = Field(
        (), description="if a trace id was given: the id and outcome of its other requests, newest first"
    )
    advice: tuple[str, ...] = Field((), description="what to do, if anything")
    line: Mapping[str, str | int | float | None] = Field(description="the line of the access log")


class Outage(NamedTuple):
    """An event in which a node was found to be down, with the event's time and text."""

    node: str
    pool: str
    at: Instant
    text: str


def termination(code: str) -> Termination:
    """Describe a code such as `sH--`; unknown letters are reported as such."""
    letters = (code + "--")[:2]
    first = letters[0]
    second = letters[1]
    by = ENDED_BY.get(first, f"the letter {first!r} is not known")
    stage = STAGE.get(second, f"the letter {second!r} is not known")
    apart = f"{by}, {stage}"
    if first == "-":
        apart = stage
    elif second == "-":
        apart = by
    return Termination(code=code, text=COMBINED.get(letters, apart))


def main_line(lines: tuple[AccessLine, ...]) -> tuple[AccessLine, tuple[AccessLine, ...]]:
    """Split the log lines of a batch or trace (newest first) into the one to explain and the others (oldest first).

    The line to explain is the first refused, else the first failed, else the newest. Retried attempts are left out."""
    repeated = superseded(lines)
    return _split(tuple(line for index, line in enumerate(lines) if index not in repeated))


def _split(lines: tuple[AccessLine, ...]) -> tuple[AccessLine, tuple[AccessLine, ...]]:
    oldest_first = lines[::-1]
    unsuccessful = [line for word in ("refused", "failed") for line in oldest_first if line.verdict == word]
    line = (*unsuccessful, lines[0])[0]
    return line, tuple(other for other in oldest_first if other is not line)


def explain(
    line: AccessLine,
    *,
    limit: str | None = None,
    remedy: str | None = None,
    others: tuple[AccessLine, ...] = (),
) -> Explanation:
    """Build the explanation of one line of the access log.

    - `limit`: a description of the rule that ended the request.
    - `remedy`: what an operator could do about that rule.
    - `others`: the other lines of the request's batch or trace."""
    batch = tuple(other for other in others if other.id == line.id)
    values = {
        "asked": describe_request(line),
        "outcome": _outcome(line),
        # The description of the limit is left out if it equals the error message that the client got, which is shown
        # anyway.
        "limit": None if limit == line.reason else limit,
        "attempts": attempts_of(line, _outcome(line)),
        "times": _times(line),
        "termination": None if line.termination is None else termination(line.termination),
        "websocket": next((each.websocket for each in (line, *batch) if each.websocket is not None), None),
        "batch": _batch_outcomes(batch),
        "same_trace": _trace_outcomes(other for other in others if other.id != line.id),
        "advice": _advice(line, remedy),
        "line": line_fields(line),
    }
    return Explanation(**(asdict(line) | values))


def has_unlisted_retries(line: AccessLine) -> bool:
    """Return whether a request had retries whose nodes the log does not name: refused connections or hedged
    attempts."""
    return (line.retries or 0) > len(line.discarded)


def outage_notes(line: AccessLine, outages: Iterable[Outage]) -> tuple[str, ...]:
    """Return notes on the nodes that probably caused a request's retries, where the log does not name them. These are
    the nodes of the pool that went down during the request or soon after it."""
    end = line.at + (line.total_ms or 0) / 1000 + OUTAGE_MARGIN
    named = {line.node, *(node for node, _ in line.discarded)}
    suspects = {
        outage.node: outage.text
        for outage in outages
        if outage.pool == line.pool and outage.node not in named and line.at <= outage.at <= end
    }
    notes = (
        f"an earlier attempt probably went to {node}; soon afterwards: {text}"
        for node, text in suspects.items()
    )
    return tuple(islice(notes, MAX_OTHER_OUTCOMES))


def _batch_outcomes(lines: tuple[AccessLine, ...]) -> tuple[str, ...]:
    """Describe the outcome of each call of a batch or WebSocket. A WebSocket may carry thousands of calls, so only its
    most frequent outcomes are listed, each with a count."""
    calls = [line for line in lines if line.status != UPGRADED]
    outcomes = [f"{line.method or 'a call'}: {_summary(line)}" for line in calls]
    if not any(line.websocket for line in calls):
        return tuple(outcomes)
    return tuple(
        text + (f" ({number} times)" if number > 1 else "")
        for text, number in Counter(outcomes).most_common(MAX_OTHER_OUTCOMES)
    )


def _trace_outcomes(lines: Iterable[AccessLine]) -> tuple[str, ...]:
    """Describe the newest requests of a distributed trace, each by its id and outcome. `lines` are oldest first."""
    by_id: defaultdict[str, list[AccessLine]] = defaultdict(list)
    for line in reversed(list(lines)):
        by_id[line.id].append(line)
    shown = [_split(tuple(each))[0] for each in islice(by_id.values(), MAX_OTHER_OUTCOMES)]
    texts = [f"{line.id} {method_or_path(line)}: {_summary(line)}" for line in shown]
    if len(by_id) > len(shown):
        texts.append(f"and {len(by_id) - len(shown):,} more")
    return tuple(texts)


def describe_request(line: AccessLine) -> str:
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
    return f"{who} requested {method_or_path(line)}{aside}{where} at {line.time}"


def _summary(line: AccessLine) -> str:
    earlier = ", ".join(f"{node} ({reason})" for node, reason in earlier_attempts(line))
    return _outcome(line) + (f", after {earlier}" if earlier else "")


def _outcome(line: AccessLine) -> str:
    status = f" with status {line.status}" if line.status is not None else ""
    if line.verdict == "served":
        by = f"served by {line.node}" if line.node is not None else "served"
        past = HISTORY_FEATURES.get(line.lane or "")
        capability = f", one of the nodes that have {past}," if past and line.node else ""
        return f"{by}{capability}{' from the cache' if line.cache is not None else ''}{status}"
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
    # If the node never began to respond, the remaining time was spent waiting for it.
    silent = line.connect_ms is not None and line.response_ms is None
    if times and rest > 0:
        return (*times, Stretch(name="node" if silent else "rest", ms=rest))
    return tuple(times)


def _advice(line: AccessLine, remedy: str | None) -> list[str]:
    advice_lines = [remedy] if remedy is not None else []
    code = (line.termination or "") + "--"
    # A log line without a node kind comes from a pool without a policy, where other settings control the timeouts. The
    # suggestions to the operator must name those settings.
    advice = _ADVICE if line.kind is not None else {**_ADVICE, **_WITHOUT_POLICY}
    matches = [text for when, text in advice.items() if when in {code[:2], f"{code[0]}?"}]
    advice_lines += [text.replace("pools.NAME", f"pools.{line.pool or 'NAME'}") for text in matches]
    if line.verdict == "served" and line.node is not None and (line.status or 0) >= 400:
        advice_lines.append("status and body are the node's own; the gateway let the request through")
    if line.verdict == "failed" and (past := HISTORY_FEATURES.get(line.lane or "")):
        advice_lines.append(f"it reads {past}, which only some nodes have: see `nodegate nodes list --json`")
    if has_unlisted_retries(line):
        where = ", the last on another node" if line.moved else ""
        tries = "1 retry" if line.retries == 1 else f"{line.retries} retries"
        advice_lines.append(f"it took {tries}{where}; a node could not be reached, was busy, or was too slow")
    slow = max(_times(line), key=lambda stretch: stretch.ms, default=None)
    if line.verdict == "served" and slow is not None and slow.ms >= SLOW_MS:
        advice_lines.append(_SLOW[slow.name])
    return advice_lines


UPGRADED = 101
"""The status of a request that opened a WebSocket."""

MAX_OTHER_OUTCOMES = 10
"""The most related entries that `nodegate why` lists with a request: distinct outcomes of other calls on its WebSocket,
or other requests of its trace."""

OUTAGE_MARGIN = Seconds(30.0)
"""Seconds after a request's end within which a node that is found to be down still counts as a probable cause of the
request's retries. Probes need time to notice an outage."""

SLOW_MS = 1000
"""Milliseconds from which a phase of a request counts as slow, so that its explanation includes advice."""

_SLOW: Mapping[str, str] = {
    "queue": "it waited in the queue: add nodes, or raise their concurrency",
    "connect": "connecting to the node was slow: check the network and the node's backlog",
    "node": "the node was slow to respond: check it with `nodegate nodes show`",
    "rest": "most of the time went into the transfer: the client's connection is slow, or the data is large",
}

_ADVICE: Mapping[str, str] = {
    "C?": "nothing to do here: the client disconnected before it had the response",
    "c?": "the client was too slow; gateway.client_timeout sets how long it may be idle",
    "sQ": "all nodes were at capacity: add nodes, or raise the concurrency or queue_timeout of its class",
    "sH": "the node was slower than the method's timeout: check the node before you raise it",
    "sC": "the node could not be reached in time: check pools.NAME.connect_timeout and the node's network",
    "sD": "the node stalled mid-response: check the node's log",
    "SC": "the node refused the connection: is it running, and does it listen on that address?",
    "SH": "the node closed the connection without a response: check the node's log",
    "SD": "the node closed the connection mid-response: check the node's log",
    "R?": "raise the limits of the gateway's process (ulimit -n), or gateway.maxconn",
    "I?": "HAProxy's own log has more; please report it",
}
"""Advice for the operator, by HAProxy's two-letter termination code. A `?` matches any second letter."""

_WITHOUT_POLICY: Mapping[str, str] = {
    "sQ": "all nodes were at capacity: add nodes, or raise pools.NAME.maxconn or pools.NAME.queue_timeout",
    "sH": "the node did not respond within pools.NAME.server_timeout: check the node, or raise the timeout",
}
"""Advice for the operator about timeouts in a pool without a policy, by HAProxy's termination code. It names the pool's
settings, where the usual advice would name policy keys."""
