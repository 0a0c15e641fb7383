"""Provider usage, remaining quotas and costs. Amounts are decimal strings, to avoid float rounding errors. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from decimal import Decimal
from typing import Any

from pydantic import Field

from nodegate.common.model import Instant, Node, Provider, Snapshot, Usage, quotas_of
from nodegate.core.views.formats import iso
from nodegate.core.views.models import CallsView, UsageView, View

OTHER = "other"
"""Probes, and calls whose method is unknown."""


class MethodCosts(CallsView):
    """The calls of one method."""

    method: str = Field(description="other: probes, and calls whose method is not known")


class NodeCosts(UsageView):
    """One node behind a provider."""

    id: str
    pool: str
    methods: tuple[MethodCosts, ...] = Field(description="sorted by calls this month, descending")


class CostsDocument(View):
    """All nodes behind providers, in order of id."""

    nodes: tuple[NodeCosts, ...]


def costs_document(snapshot: Snapshot) -> CostsDocument:
    nodes = snapshot.nodes
    methods: defaultdict[str, dict[str, Usage]] = defaultdict(dict)
    for key, usage in snapshot.usage.items():
        node_id, slash, method = key.partition("/")
        if slash:
            methods[node_id][method] = usage.at(snapshot.at)
    return CostsDocument(
        nodes=tuple(
            NodeCosts(
                id=node.id, pool=node.pool, methods=_methods(node, snapshot, methods[node.id]), **fields
            )
            for node in nodes
            if (fields := usage_fields(node, snapshot.usage, snapshot.at)) is not None
        )
    )


def usage_fields(node: Node, usage: Mapping[str, Usage], now: Instant) -> dict[str, Any] | None:
    """The fields of a `UsageView`; None for a node without a provider."""
    provider = node.provider
    if provider is None:
        return None
    own = usage.get(node.id, Usage()).at(now)
    return {
        **_calls(own, provider),
        "quotas": [
            {
                "period": quota.period,
                "most": quota.limit,
                "left": quota.left,
                "renews_at": iso(quota.renews_at),
            }
            for quota in quotas_of(provider, own, now)
        ],
    }


def cost(calls: int, price: Decimal | None) -> str | None:
    """The exact cost of `calls` at a `price` per 1,000,000; None without a price."""
    if price is None:
        return None
    return f"{(price * calls / 1_000_000).normalize():f}"


def _methods(node: Node, snapshot: Snapshot, by_method: Mapping[str, Usage]) -> tuple[MethodCosts, ...]:
    assert node.provider is not None
    total = snapshot.usage.get(node.id, Usage()).at(snapshot.at)
    rest = Usage(
        day=total.day,
        today=max(0, total.today - sum(usage.today for usage in by_method.values())),
        this_month=max(0, total.this_month - sum(usage.this_month for usage in by_method.values())),
    )
    return tuple(
        MethodCosts(method=method, **_calls(usage, node.provider))
        for method, usage in sorted({**by_method, OTHER: rest}.items(), key=lambda item: -item[1].this_month)
        if usage.this_month
    )


def _calls(usage: Usage, provider: Provider) -> dict[str, Any]:
    return {
        "today": usage.today,
        "this_month": usage.this_month,
        "cost_today": cost(usage.today, provider.price),
        "cost_this_month": cost(usage.this_month, provider.price),
        "currency": provider.currency,
    }
