"""Provider usage, remaining quotas and costs. Amounts are decimal strings, to avoid float rounding errors. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from decimal import Decimal
from typing import Any

from pydantic import Field

from nodegate.base.text.formats import iso
from nodegate.model import Node, Provider, Snapshot, Usage, quotas_of
from nodegate.model.usage import OWN_CALLS, next_month, own_calls_key
from nodegate.views.models import CallsView, UsageView, View

OTHER = "other"
"""The method name under which probes, and calls whose method is unknown, are reported."""


class MethodCosts(CallsView):
    """The number and cost of one method's calls to a provider."""

    method: str = Field(description="other: probes, and calls whose method is not known")


class NodeCosts(UsageView):
    """The usage and cost of one node behind a provider, in total and by method."""

    id: str
    pool: str
    methods: tuple[MethodCosts, ...] = Field(description="sorted by calls this month, descending")


class CostsDocument(View):
    """The usage and cost of all nodes behind providers, in order of id."""

    nodes: tuple[NodeCosts, ...]


def costs_document(snapshot: Snapshot) -> CostsDocument:
    methods: defaultdict[str, dict[str, Usage]] = defaultdict(dict)
    for key, usage in snapshot.usage.items():
        node_id, slash, method = key.partition("/")
        if slash and method != OWN_CALLS:
            methods[node_id][method] = usage.at(snapshot.system_time)
    return CostsDocument(
        nodes=tuple(
            NodeCosts(
                id=node.id, pool=node.pool, methods=_methods(node, snapshot, methods[node.id]), **fields
            )
            for node in snapshot.nodes
            if (fields := usage_fields(node, snapshot)) is not None
        )
    )


def usage_fields(node: Node, snapshot: Snapshot) -> dict[str, Any] | None:
    """Return a node's calls, costs and quotas as the fields of a `UsageView`; None for a node without a provider."""
    provider = node.provider
    if provider is None:
        return None
    now = snapshot.system_time
    total = snapshot.usage.get(node.id, Usage()).at(now)
    own = snapshot.usage.get(own_calls_key(node.id), Usage()).at(now)
    return {
        **_calls(total, provider),
        "clients": _calls(_without(total, [own]), provider),
        "own": _calls(own, provider),
        "projection": _projection(node.id, provider, snapshot),
        "quotas": [
            {
                "period": quota.period,
                "most": quota.limit,
                "left": quota.left,
                "renews_at": iso(quota.renews_at),
            }
            for quota in quotas_of(provider, total, now)
        ],
    }


def cost(calls: int, price: Decimal | None) -> str | None:
    """The exact cost of `calls` at a `price` per 1,000,000; None without a price."""
    if price is None:
        return None
    return f"{(price * calls / 1_000_000).normalize():f}"


def _methods(node: Node, snapshot: Snapshot, by_method: Mapping[str, Usage]) -> tuple[MethodCosts, ...]:
    assert node.provider is not None
    total = snapshot.usage.get(node.id, Usage()).at(snapshot.system_time)
    rest = _without(total, by_method.values())
    return tuple(
        MethodCosts(method=method, **_calls(usage, node.provider))
        for method, usage in sorted({**by_method, OTHER: rest}.items(), key=lambda item: -item[1].this_month)
        if usage.this_month
    )


def _projection(node_id: str, provider: Provider, snapshot: Snapshot) -> dict[str, Any] | None:
    """Project a node's calls and cost for the whole month from their recent rate; None while the rate is unknown."""
    if node_id not in snapshot.usage_rates:
        return None

    def projected(key: str) -> int:
        usage = snapshot.usage.get(key, Usage()).at(snapshot.system_time)
        return usage.this_month + round(
            snapshot.usage_rates.get(key, 0.0) * (next_month(usage.day) - snapshot.system_time)
        )

    calls = projected(node_id)
    return {
        "calls": calls,
        "own_calls": min(calls, projected(own_calls_key(node_id))),
        "cost": cost(calls, provider.price),
    }


def _without(total: Usage, parts: Collection[Usage]) -> Usage:
    return Usage(
        day=total.day,
        today=max(0, total.today - sum(usage.today for usage in parts)),
        this_month=max(0, total.this_month - sum(usage.this_month for usage in parts)),
    )


def _calls(usage: Usage, provider: Provider) -> dict[str, Any]:
    return {
        "today": usage.today,
        "this_month": usage.this_month,
        "cost_today": cost(usage.today, provider.price),
        "cost_this_month": cost(usage.this_month, provider.price),
        "currency": provider.currency,
    }
