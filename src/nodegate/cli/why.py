"""`nodegate why`: explains how the gateway handled one request."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Annotated

from typer import Argument, Option

from nodegate.cli.shared import output
from nodegate.cli.shared.options import JsonOptions
from nodegate.daemon.state import default_state_dir
from nodegate.monitoring.telemetry.access_log import find_lines
from nodegate.views.why import Explanation, explain, main_line


def why(
    *,
    request_id: Annotated[
        str,
        Argument(
            metavar="REQUEST-ID",
            help="Request ID, from the response's X-Request-Id header or from the access log, or a W3C trace ID.",
        ),
    ],
    log: Annotated[
        Path | None,
        Option(metavar="DIR", help="Read the access log in this directory, without a running gateway."),
    ] = None,
    options: JsonOptions,
) -> None:
    """Explain how one request was handled: its client, method, rule, node and timing."""
    if log is None and options.no_daemon():  # no gateway runs: read its log in the state directory
        log = options.state or default_state_dir(os.environ)
    if log is not None:
        # Explain the request from the log alone. The limit behind a refusal is left out, because the log does not
        # record the policy's limits.
        line, others = main_line(find_lines(log, request_id))
        found = explain(line, others=others)
    else:
        found = options.call(Explanation, "GET", "requests", request_id)
    if not options.printed(found):
        output.console().print(output.facts_table(_facts(found)))


def _facts(found: Explanation) -> dict[str, object]:
    total = "" if found.total_ms is None else f"{found.total_ms} ms"
    spent = ", ".join(f"{stretch.name} {stretch.ms} ms" for stretch in found.times)
    ended = found.termination
    optional = {
        "trace": found.trace,
        "rule": found.rule,
        "said": found.reason,
        "limit": found.limit,
        "node": found.node if found.alias is None else f"{found.node}, to clients {found.alias}",
        "time": ": ".join(filter(None, (total, spent))) or None,
        "tries": found.retries + 1 if found.retries and not found.attempts else None,
        "ended": None if ended is None else f"{ended.text} ({ended.code})",
    }
    facts: dict[str, object] = {"request": found.id, "asked": found.asked, "outcome": found.outcome}
    facts |= {name: value for name, value in optional.items() if value is not None}
    others = "in its batch" if found.websocket is None else "in its WebSocket"
    attempts = tuple(f"{number}. {each.text}" for number, each in enumerate(found.attempts, start=1))
    lists = {
        "attempts": attempts,
        others: found.batch,
        "in its trace": found.same_trace,
        "what to do": found.advice,
    }
    for name, texts in lists.items():
        for number, text in enumerate(texts):
            # Label only the first row of a list. The other rows get runs of spaces of different lengths, because the
            # labels are dictionary keys.
            facts[" " * len(facts) if number else name] = text
    return facts
