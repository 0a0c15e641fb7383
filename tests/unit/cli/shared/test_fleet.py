"""How a node is displayed, in a list and in detail."""

from __future__ import annotations

from typing import Any

import pytest

from nodegate.cli.shared.fleet import node_facts, nodes_listing, status_text
from nodegate.model import Intent, ServerState, Source
from nodegate.views.models import NodeDetail, ObservationView, QuotaView, ServerRow, UsageView
from nodegate.views.nodes import node_detail
from support.daemon.daemon_double import DaemonDouble, a_verdict, an_iri

FREE = UsageView(today=5, this_month=1200, cost_today=None, cost_this_month=None, currency="", quotas=())
QUOTAS = tuple(
    QuotaView(period=period, most=100, left=left, renews_at="")
    for period, left in (("day", 90), ("month", 7))
)
PAID = FREE.model_copy(
    update={"cost_today": "0.5", "cost_this_month": "60", "currency": "EUR", "quotas": QUOTAS}
)
PROBE = ObservationView(at="2026-01-02T03:04:05Z", duration_ms=3.0, address=None, failure=None, text="")


def node(**known: Any) -> NodeDetail:
    daemon = DaemonDouble()
    daemon.add(an_iri("a"), a_verdict("a"))
    found = node_detail(daemon.snapshot, "a")
    assert found is not None
    return found.model_copy(update=known)


def columns(*rows: NodeDetail, wide: bool = False) -> list[list[str]]:
    return [line.split("  ") for line in nodes_listing(rows, wide=wide).lines()]


def test_tiers_quotas_and_costs_have_columns_where_some_node_has_them() -> None:
    names = {"URL", "TIER", "QUOTA LEFT", "COST"}

    def found(*rows: NodeDetail, wide: bool = False) -> set[str]:
        return names & {name.strip() for name in columns(*rows, wide=wide)[0]}

    assert found(node()) == found(node(usage=FREE)) == set()
    assert found(node(), wide=True) == {"URL"}
    assert found(node(), node(tier=2)) == {"TIER"}
    assert found(node(), node(usage=PAID)) == {"QUOTA LEFT", "COST"}
    assert "7%" in [cell.strip() for cell in columns(node(usage=PAID))[1]]


def test_an_intent_other_than_serve_is_shown_beside_the_status() -> None:
    assert str(status_text(node())) == "up"
    assert str(status_text(node(intent=Intent.DRAIN))) == "up (drain)"


@pytest.mark.parametrize(
    ("known", "name", "text"),
    [
        ({"alias": "n1"}, "clients see", "n1"),
        ({"source": Source.FILE}, "declared in", "nodegate.toml"),
        ({"source": Source.DISCOVERED}, "declared in", "a source of nodegate.toml"),
        ({"source": Source.REGISTRY}, "declared in", "the registry"),
        ({"tls_verify": True}, "TLS verified", "yes"),
        ({"tls_verify": False}, "TLS verified", "no"),
        ({"usage": FREE}, "calls", "5 today, 1,200 this month"),
        ({"usage": FREE}, "cost", ""),
        ({"usage": PAID}, "quota left", "90 of 100 a day, 7 of 100 a month"),
        ({"usage": PAID}, "cost", "0.50 EUR today, 60.00 EUR this month"),
        ({"observed": PROBE}, "last probe", "3.0 ms"),
        ({"observed": PROBE.model_copy(update={"text": "busy"})}, "last probe", "3.0 ms, busy"),
        ({"observed": PROBE.model_copy(update={"failure": "tls", "text": "old"})}, "last probe", "3.0 ms, tls: old"),
        ({"observed": PROBE, "pruned": 0}, "pruned up to", "nothing"),
        ({"observed": PROBE, "pruned": 1000}, "pruned up to", "1,000"),
        ({"observed": PROBE}, "pruned up to", None),
    ],
)  # fmt: skip
def test_a_nodes_details_are_formatted_as_text(known: dict[str, Any], name: str, text: str | None) -> None:
    value = node_facts(node(**known))[name]
    assert (str(value).partition(" ago, ")[2] if name == "last probe" else value) == text


def test_a_nodes_servers_are_shown_with_the_reason_why_they_get_no_requests() -> None:
    server = ServerRow(
        backend="main",
        address="192.0.2.1",
        port=80,
        weight=100,
        state=ServerState.READY,
        marked_down=False,
        sessions=0,
    )
    for changes, words in (
        ({}, ""),
        ({"backup": True}, ", on standby"),
        ({"marked_down": True}, ", taken out by HAProxy after a refused connection"),
    ):
        facts = node_facts(node(servers=(server.model_copy(update=changes),)))
        assert facts["in main"] == f"192.0.2.1:80, {server.state.value}, weight 100{words}"
