"""Recent requests from the access log as documents: individually, and summarised per client. Pure."""

from __future__ import annotations

import ipaddress
import json
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict
from itertools import takewhile

from pydantic import Field

from nodegate.base.net.addresses import is_address, table_key_of
from nodegate.model import Instant, Seconds
from nodegate.model.access_line import AccessLine
from nodegate.model.clients import KEY_CLIENT_PREFIX
from nodegate.views.models import View


class RequestRow(View):
    """A summary of one request; `GET /api/v1/requests/ID` explains it."""

    time: str
    id: str
    client: str
    key: str | None = Field(description="name of its API key")
    trace: str | None = Field(None, description="trace id of its `traceparent` header")
    pool: str | None = None
    kind: str | None
    asked: str = Field(description="the method, or HTTP method and path")
    verdict: str = Field(description="served, refused or failed")
    rule: str | None = Field(description="rule or limit that refused it")
    reason: str | None = Field(description="the message sent to the client")
    status: int | None
    node: str | None
    total_ms: int | None


class RequestsDocument(View):
    """Recent requests from the access log, newest first."""

    requests: tuple[RequestRow, ...]


class RecentUse(View):
    """One client's activity according to the newest lines of the access log. They cover the last minute, or less under
    heavy traffic."""

    requests: int
    refused: int = Field(description="refused by any rule")
    failed: int = Field(description="requests without a valid response")
    node_ms: int = Field(description="total node response time for it, in milliseconds")
    rule: str | None = Field(None, description="the rule that refused the most requests")
    reason: str | None = Field(None, description="that rule's message to the client")
    asked: str | None = Field(None, description="the method of the latest request that the rule refused")
    request: str | None = Field(None, description="the id of that request")


Account = tuple[str, str]
"""A pair of node kind and client. The client is as HAProxy counts it: an address, the first address of an IPv6 /64, or
`key:NAME`."""


def account_of(line: AccessLine) -> str:
    """Return the client against whose rate limits a request counts: `key:NAME` for an API key, otherwise the normalised
    IP address."""
    if line.key is not None:
        return f"{KEY_CLIENT_PREFIX}{line.key}"
    return normalise_client(line.client)


def normalise_client(client: str) -> str:
    """Normalise an address as HAProxy counts it; any other string is returned unchanged."""
    try:
        return table_key_of(str(ipaddress.ip_address(client)))
    except ValueError:
        return client


def request_row(line: AccessLine) -> RequestRow:
    return RequestRow(**asdict(line), asked=method_or_path(line))


def method_or_path(line: AccessLine) -> str:
    """Return the API method of a logged request, or else its HTTP method and path."""
    return line.method or " ".join(filter(None, (line.http, line.path))) or "something unreadable"


def request_filter(subject: str) -> tuple[str, Callable[[AccessLine], bool]]:
    """Build a filter for the log lines about a client, key, node, method, rule or trace.

    Returns a substring that every matching line contains, so that most lines need not be parsed, and a predicate that
    decides for each parsed line.
    """
    if subject.startswith(KEY_CLIENT_PREFIX):
        return json.dumps(subject.removeprefix(KEY_CLIENT_PREFIX)), lambda line: account_of(line) == subject
    account = normalise_client(subject)
    if account != subject or is_address(subject):
        start = subject.partition(":")[0].lower()
        return f'"{start}', lambda line: normalise_client(line.client) == account
    text = json.dumps(subject, ensure_ascii=False)
    return text, lambda line: subject in {line.key, line.node, line.method, line.rule, line.trace}


MINUTE = Seconds(60.0)


def recent_use(lines: Iterable[AccessLine], now: Instant) -> Mapping[Account, RecentUse]:
    """Summarise each client's requests of the last minute, from access log lines that are given newest first."""
    uses: defaultdict[Account, list[AccessLine]] = defaultdict(list)
    for line in takewhile(lambda line: line.at >= now - MINUTE, lines):
        uses[line.kind or "", account_of(line)].append(line)
    return {account: _recent(found) for account, found in uses.items()}


def _recent(lines: Sequence[AccessLine]) -> RecentUse:
    refused = [line for line in lines if line.verdict == "refused"]
    summary = RecentUse(
        requests=len(lines),
        refused=len(refused),
        failed=sum(line.verdict == "failed" for line in lines),
        node_ms=sum(line.response_ms or 0 for line in lines),
    )
    if not refused:
        return summary
    [(rule, _)] = Counter(line.rule for line in refused).most_common(1)
    line = next(line for line in refused if line.rule == rule)
    top_refusal = {"rule": rule, "reason": line.reason, "asked": method_or_path(line), "request": line.id}
    return summary.model_copy(update=top_refusal)
