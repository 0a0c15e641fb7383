"""What nodes behind providers may get: the rest of their quotas, and who gets nothing for a while."""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime

from nodegate.common.model import (
    Granted,
    Instant,
    Intent,
    Node,
    Quota,
    Rest,
    SharedUsage,
    Usage,
    quotas_of,
    total_usage,
)
from nodegate.common.model.runtime_maps import NO_POLICY, QUOTA, TERMS
from nodegate.core.facts import PassFacts

SHORT = 5.0
"""Seconds of a rest that HAProxy sees to alone: to take the node out and bring it back would take as long. Where a worse
tier is on standby each rest takes the node out, because HAProxy tries no backup while it has a usual server."""

RATE = "/rate"
"""Behind a node's id it is the key of the calls a second that this gateway may have, among the limits of `Granted`."""


def granted(
    nodes: Collection[Node],
    own: Mapping[str, Usage],
    shared: SharedUsage,
    counted: Mapping[str, int],
    refused_until: Mapping[str, Instant],
    now: Instant,
) -> Granted:
    """What `nodes` may get.

    `own` is this gateway's usage, `counted` what HAProxy's present process has let through, `refused_until` when providers
    want to be asked again. What is left of a quota is shared out: until the gateways have told each other more, none may take
    more than its part, so that all together do not exceed it. The same goes for the calls of a second.
    """
    usage: dict[str, Usage] = {}
    limits: dict[str, int] = {}
    rests: dict[str, Rest] = {}
    for node in nodes:
        if node.provider is None and node.id not in refused_until:
            continue
        mine = own.get(node.id, Usage()).at(now)
        usage[node.id] = total_usage((mine, *(each.get(node.id, Usage()) for each in shared.others)), now)
        quotas = quotas_of(node.provider, usage[node.id], now)
        if quotas:
            untold = mine.today - shared.own.get(node.id, Usage()).at(now).today
            part = (min(quota.left for quota in quotas) + untold) // shared.gateways - untold
            before = counted.get(node.id, 0)
            limit = before + max(0, part)
            limits[node.id] = rounded(limit, before) if shared.gateways > 1 else limit
        if node.provider is not None and (rate := node.provider.requests_per_second):
            limits[node.id + RATE] = max(1, rate // shared.gateways)
        until = refused_until.get(node.id, now)
        if spent := [quota for quota in quotas if quota.left < shared.gateways]:
            rests[node.id] = _spent(max(spent, key=lambda quota: quota.renews_at))
        elif until - now > SHORT or (until > now and _has_standby(node, nodes)):
            rests[node.id] = Rest(
                until=until,
                why=f"rests until {datetime.fromtimestamp(until, UTC):%H:%M:%S} UTC: its provider refuses more",
            )
    by_method = usage_by_method(usage, (own, *shared.others), now)
    return Granted(usage={**usage, **by_method}, limits=limits, rests=rests)


def rounded(limit: int, counted: int) -> int:
    """`limit` without a small part of the calls that are left up to it from `counted`. In a cluster it changes with each call
    that another gateway lets through, and each new one goes into HAProxy's map, to the disk and into the log. The fewer are
    left, the finer it is, so that a quota is used up to its last call."""
    left = max(0, limit - counted)
    return limit - limit % (1 << max(0, left.bit_length() - 5))


def _has_standby(node: Node, nodes: Iterable[Node]) -> bool:
    """Whether a worse tier may serve in the node's place."""
    return any(
        other.tier > node.tier and other.pool == node.pool and other.intent is Intent.SERVE and other.weight
        for other in nodes
    )


def terms_entries(node: Node, policy: str | None, limits: Mapping[str, int]) -> dict[str, str]:
    """What HAProxy has to know of the node's provider, as entries of its map. `policy` is that of its pool, `limits` are as in
    `Granted`."""
    if (provider := node.provider) is None:
        return {}
    fields = (
        policy or NO_POLICY, node.pool, limits.get(node.id + RATE, provider.requests_per_second or 0),
        provider.max_batch or 0, provider.max_block_range or 0, ",".join(provider.methods),
    )  # fmt: skip
    quota = {f"{node.id}/{QUOTA}": str(limits[node.id])} if node.id in limits else {}
    return {f"{node.id}/{TERMS}": "|".join(map(str, fields)), **quota}


def with_rests(facts: PassFacts) -> PassFacts:
    """`facts` with the nodes marked that get nothing for a while, each with the reason."""
    return facts.with_verdicts(
        {
            name: replace(verdict, rests_until=rest.until, reasons=(rest.why, *verdict.reasons))
            for name, rest in facts.granted.rests.items()
            if (verdict := facts.judgement.verdicts.get(name)) is not None
        }
    )


def _spent(quota: Quota) -> Rest:
    day = datetime.fromtimestamp(quota.renews_at, UTC)
    when = "00:00" if quota.period == "day" else f"{day:%Y-%m-%d}"
    why = f"rests until {when} UTC: its {quota.most:,} calls of the {quota.period} are spent"
    return Rest(until=quota.renews_at, why=why)


def usage_by_method(
    nodes: Container[str], gateways: Sequence[Mapping[str, Usage]], now: Instant
) -> dict[str, Usage]:
    """That of all `gateways` together, by `NODE/METHOD`."""
    names = {name for each in gateways for name in each if "/" in name and name.partition("/")[0] in nodes}
    return {name: total_usage((each[name] for each in gateways if name in each), now) for name in names}
