"""Logging: one line per event, as text or JSON, and the log lines for each reconciliation's changes."""

from __future__ import annotations

import json
import logging
import re
import sys
from collections import Counter
from collections.abc import Iterator
from enum import StrEnum
from typing import Any, TextIO

from nodegate.base.text.formats import iso, readable
from nodegate.model import Change, ChangeKind, Instant, NodeHealth, Plan, Snapshot, Status, Withheld
from nodegate.model.lanes import pool_and_lane
from nodegate.views.models import PoolRow
from nodegate.views.nodes import describe_change
from nodegate.views.status import pool_rows

ROOT = "nodegate"
_PLAIN = re.compile(r"[A-Za-z0-9._:/@+%-]+")

MAX_SMALL_POOL_NODES = 20
"""In pools with more nodes than this, each node's first status is logged only at debug level, because the pool's
summary has the counts."""
MAX_FIRST_FAILURES = 3
"""In a large pool, a node's first status is normally logged at debug level. As an exception, this many unhealthy nodes
per pool and reconciliation are logged at the normal level, to show their reasons."""


log = logging.getLogger("nodegate.daemon")


class LogEvent(StrEnum):
    """The values of the field `event` in structured log lines. Log lines without this field are plain sentences. In
    each member's comment, the names after the colon are the line's other fields."""

    VERDICT = "verdict"  # a node's status changed: node, pool, was, now, reasons
    POOL = "pool"  # a summary at startup, and after a pool's nodes have changed: pool
    CHANGE = "change"  # a change was handed to HAProxy (debug level): why
    WITHHELD = "withheld"  # a safety check blocks changes to an HAProxy backend: count, rule, why
    REFUSED = "refused"  # HAProxy rejected a change
    REGISTRY = "registry"  # the registry was lost or came back
    HAPROXY = "haproxy"  # the link to HAProxy was lost or came back
    SCALING = "scaling"  # a pool's size was changed, or could not be: pool, node, action, why
    INTENT = "intent"  # somebody changed a node's record through the API


def record(logger: logging.Logger, level: int, event: LogEvent, message: str, **fields: object) -> None:
    """Log `message` as `event` with `fields`: JSON-able values, None is left out."""
    if logger.isEnabledFor(level):
        known = {key: value for key, value in fields.items() if value is not None}
        logger.log(level, "%s", message, extra={"event": event.value, "fields": known})


def configure_logging(
    *, as_json: bool = False, level: int = logging.INFO, stream: TextIO | None = None
) -> None:
    """Send nodegate's log and libraries' warnings to `stream` (None: stderr), replacing any previous handler."""
    handler = logging.StreamHandler(stream or sys.stderr)
    handler.setFormatter(JsonLines() if as_json else TextLines())
    handler.set_name(ROOT)
    root = logging.getLogger()
    for old in [old for old in root.handlers if old.get_name() == ROOT]:
        root.removeHandler(old)
    root.addHandler(handler)
    root.setLevel(logging.WARNING)
    logging.getLogger(ROOT).setLevel(level)


class TextLines(logging.Formatter):
    """`2024-05-01T12:00:00.000Z INFO daemon: message event=verdict node=a`, always one line.

    Values other than plain words are JSON-quoted, and control characters are escaped, so that a node's output cannot
    forge a line or move the cursor."""

    def format(self, record: logging.LogRecord) -> str:
        parts = [_timestamp(record), record.levelname, f"{_source(record)}:", _one_line(record.getMessage())]
        event = getattr(record, "event", None)
        if event is not None:
            parts.append(f"event={event}")
        parts += [f"{key}={_quoted(value)}" for key, value in getattr(record, "fields", {}).items()]
        if record.exc_info:
            parts.append(f"trace={_quoted(self.formatException(record.exc_info))}")
        return " ".join(parts)


class JsonLines(logging.Formatter):
    """One JSON object for each line: time, level, source, message, event, and the event's fields."""

    def format(self, record: logging.LogRecord) -> str:
        document: dict[str, Any] = {
            **getattr(record, "fields", {}),
            "time": _timestamp(record),
            "level": record.levelname.lower(),
            "source": _source(record),
            "message": record.getMessage(),
        }
        if (event := getattr(record, "event", None)) is not None:
            document["event"] = event
        if record.exc_info:
            document["trace"] = self.formatException(record.exc_info)
        return json.dumps(document, default=str)


def _timestamp(record: logging.LogRecord) -> str:
    return iso(Instant(record.created)) or ""


def _source(record: logging.LogRecord) -> str:
    return record.name.removeprefix(f"{ROOT}.")


def _one_line(text: str) -> str:
    if text.isprintable():
        return text
    return json.dumps(text)[1:-1]


def _quoted(value: object) -> str:
    if isinstance(value, str) and _PLAIN.fullmatch(value):
        return value
    text = json.dumps(value, default=str, ensure_ascii=False)
    if text.isprintable():
        return text
    return json.dumps(value, default=str)


def status_changes(before: Snapshot, after: Snapshot) -> Iterator[tuple[str, Status, NodeHealth]]:
    """For each node whose status changed: its pool, previous status (unknown for a new node), and health state."""
    old = before.health.nodes
    new = after.health.nodes
    for node in after.nodes:
        health = new.get(node.id)
        was = old.get(node.id)
        if health is None or health is was:
            continue
        if was is None:
            was_status = Status.UNKNOWN
        else:
            was_status = was.status
        if was_status is not health.status:
            yield node.pool, was_status, health


def log_reconciliation(before: Snapshot, after: Snapshot) -> None:
    """Log what has changed between two snapshots: node health, changes to HAProxy (applied or blocked), and lost or
    restored connections. A lasting state is logged once, not at every reconciliation."""
    changed = list(status_changes(before, after))
    _log_statuses(changed, after)
    # A change that HAProxy refused is planned again in every reconciliation.
    tried = set()
    if before.refused:
        tried = set(map(_describe, before.plan.changes))
    for change in after.plan.changes:
        text, why = _describe(change)
        if (text, why) not in tried:
            record(log, logging.DEBUG, LogEvent.CHANGE, text, why=why)
    _log_pools(before, after, {pool for pool, _, _ in changed})
    for text in after.refused:
        if text not in before.refused:
            record(log, logging.WARNING, LogEvent.REFUSED, text)
    _log_withheld(before, after)
    _log_connection(LogEvent.REGISTRY, before.registry_error, after.registry_error)
    _log_connection(LogEvent.HAPROXY, before.haproxy_error, after.haproxy_error)


def _log_statuses(changed: list[tuple[str, Status, NodeHealth]], after: Snapshot) -> None:
    if not changed:
        return
    sizes = Counter(node.pool for node in after.nodes)
    failures: Counter[str] = Counter()
    for pool, was, health in changed:
        is_up = health.status is Status.UP
        level = logging.INFO if is_up else logging.WARNING
        if was is Status.UNKNOWN and sizes[pool] > MAX_SMALL_POOL_NODES:
            failures[pool] += not is_up
            if is_up or failures[pool] > MAX_FIRST_FAILURES:
                level = logging.DEBUG
        record(
            log,
            level,
            LogEvent.VERDICT,
            f"{health.node_id} is {health.status.value}",
            node=health.node_id,
            pool=pool,
            was=was.value,
            reasons="; ".join(health.reasons) or None,
        )


def _log_pools(before: Snapshot, after: Snapshot, with_new_statuses: set[str]) -> None:
    """Log a summary line for each pool at startup, and whenever its nodes have changed. The line is delayed until
    HAProxy has applied the pool's pending changes."""
    if not after.ready or after.running is None or after.refused:
        return
    changed = with_new_statuses | _pools_changed_by(before.plan)
    if not before.ready:
        changed |= {node.pool for node in after.nodes}
    if settled := changed - _pools_changed_by(after.plan):
        for row in pool_rows(after, now=after.at):
            if row.name in settled:
                record(log, logging.INFO, LogEvent.POOL, _summarise(row), pool=row.name)


def _pools_changed_by(plan: Plan) -> set[str]:
    """The pools in which the plan puts nodes into service or takes them out."""
    kinds = {ChangeKind.ADD, ChangeKind.DELETE, ChangeKind.SET_STATE}
    backends = {
        each.server.backend for each in plan.changes if each.server is not None and each.kind in kinds
    }
    return {pool_and_lane(backend)[0] for backend in backends}


def _summarise(row: PoolRow) -> str:
    """Describe a pool, as in `pool main (evm): 3 of 5 nodes serve, 1 on standby, 1 down, at height 1,234`."""
    counts = {"on standby": row.standby, "degraded": row.degraded, "down": row.down, "unknown": row.unknown}
    parts = [f"{row.serving:,} of {row.nodes:,} nodes serve"]
    parts += [f"{count:,} {state}" for state, count in counts.items() if count]
    if row.height is not None:
        parts.append(f"at height {row.height:,}")
    kinds = ""
    if row.kinds:
        kinds = f" ({', '.join(row.kinds)})"
    return f"pool {row.name}{kinds}: {', '.join(parts)}"


def _log_withheld(before: Snapshot, after: Snapshot) -> None:
    """Log the changes to HAProxy that safety checks block, with one line per backend and safety rule. A line is logged
    again only when its set of changes differs.

    One line per change would flood the log: the changes may cover all nodes of a large pool, and differ at every
    reconciliation.
    """
    known = _withheld(before.plan)
    for group, items in _withheld(after.plan).items():
        if items.keys() == known.get(group, {}).keys():
            continue
        text, first = next(iter(items.items()))
        if len(items) > 1:
            text += f" and {len(items) - 1:,} more changes"
        record(
            log, logging.WARNING, LogEvent.WITHHELD, text, count=len(items), rule=first.rule, why=first.why
        )


def _withheld(plan: Plan) -> dict[tuple[str, str], dict[str, Withheld]]:
    """The withheld changes by backend and rule, and then by their description."""
    groups: dict[tuple[str, str], dict[str, Withheld]] = {}
    for item in plan.withheld:
        backend = ""
        if item.change.server is not None:
            backend = item.change.server.backend
        groups.setdefault((backend, item.rule), {})[describe_change(item.change)] = item
    return groups


def _describe(change: Change) -> tuple[str, str]:
    return describe_change(change), readable(change.why)


def _log_connection(event: LogEvent, was: str | None, now: str | None) -> None:
    if now is not None and now != was:
        record(log, logging.ERROR, event, now)
    elif now is None and was is not None:
        record(log, logging.INFO, event, "works again")
