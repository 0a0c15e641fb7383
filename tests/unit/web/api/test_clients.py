"""Which clients are listed, and in which order."""

from __future__ import annotations

from typing import Any

import pytest

from nodegate.haproxy.runtime.tables import Ban, ClientCount, Tables
from nodegate.model import Instant
from nodegate.views.models import OpenCounts
from nodegate.views.requests import RecentUse
from nodegate.web.api.clients import clients_document


def counted(client: str, **fields: Any) -> ClientCount:
    given = {
        "key": None,
        "requests": 0,
        "rate": 0,
        "concurrent": 0,
        "cost_10s": 0,
        "cost_1m": 0,
        "refusals_1m": 0,
    }
    return ClientCount(**{"kind": "iri", "client": client} | given | fields)


def used(**fields: int) -> RecentUse:
    return RecentUse(**{"requests": 9, "refused": 0, "failed": 0, "node_ms": 0} | fields)


def test_clients_that_haproxy_does_not_count_are_listed_if_they_have_trouble_or_something_open() -> None:
    recent = {
        ("iri", "refused"): used(refused=1),
        ("iri", "failed"): used(failed=1),
        ("iri", "well"): used(),
        ("", "no HTTP"): used(refused=9),
        ("iri", "key:wallet"): used(failed=1),
    }
    found = clients_document(
        Tables(), {("iri", "listens"): OpenCounts(websockets=1)}, recent, top=9, by="cost"
    )
    assert {row.client: row.key for row in found.clients} == {
        "refused": None,
        "failed": None,
        "listens": None,
        "key:wallet": "wallet",
    }
    assert (found.seen, found.open) == (4, OpenCounts(websockets=1))


@pytest.mark.parametrize(
    ("by", "order"), [("cost", "cab"), ("requests", "bca"), ("refusals", "abc"), ("open", "bca")]
)
def test_the_greediest_are_the_first(by: str, order: str) -> None:
    clients = (
        counted("a", refusals_1m=5, cost_1m=2),
        counted("b", rate=9, cost_1m=1),
        counted("c", cost_1m=3, rate=1),
    )
    recent = {("iri", "b"): used(refused=2)}
    bans = (
        Ban(client="c", until=Instant(0), automatic=True),
        Ban(client="a", until=Instant(9), automatic=True),
    )
    tables = Tables(clients=clients, bans=bans)
    found = clients_document(tables, {("iri", "b"): OpenCounts(filters=1)}, recent, top=3, by=by)
    assert "".join(row.client for row in found.clients) == order
    assert {row.client for row in found.clients if row.banned_until} == {"a", "c"}
    assert [ban.client for ban in found.bans] == ["c", "a"], "the first to end"
    [first] = clients_document(tables, None, recent, top=1, by="refusals").clients
    assert (first.client, first.open) == ("a", None), "while their service hangs nothing is known"
