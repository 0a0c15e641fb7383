"""Which consistency guarantees a configuration lacks, and why: for `nodegate status` and the dashboard."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from nodegate.haproxy.config.backend.affinity import has_affinity, routes_by_height
from nodegate.haproxy.config.cluster.forwarding import is_forwarded
from nodegate.haproxy.config.gateway import GatewaySpec

MAX_NAMED_POOLS = 5


def missing_guarantees(gateway: GatewaySpec) -> tuple[str, ...]:
    """Describe the consistency guarantees that pools lack: one sentence for each cause, which names the affected
    pools."""
    pools = defaultdict[str, list[str]](list)
    for pool in gateway.pools:
        # Skip kinds that do not follow a blockchain, such as plain HTTP, where consistency has no meaning. They are the
        # kinds without sticky sessions by default.
        if gateway.traffic_of(pool).affinity:
            for gap in _gaps(gateway, pool):
                pools[gap].append(pool)
    return tuple(f"{_subject(names)} {gap}" for gap, names in pools.items())


def _subject(pools: list[str]) -> str:
    if len(pools) == 1:
        return f"pool {pools[0]} has"
    more = f" and {len(pools) - MAX_NAMED_POOLS} more" if len(pools) > MAX_NAMED_POOLS else ""
    return f"pools {', '.join(pools[:MAX_NAMED_POOLS])}{more} have"


def _gaps(gateway: GatewaySpec, pool: str) -> Iterator[str]:
    policy = gateway.guarded.of(pool)
    traffic = gateway.traffic_of(pool)
    if policy is None:
        yield "no monotonic reads and no retries of lookups: the policy is off"
        return
    if pool in gateway.guarded.crowded:
        yield "no monotonic reads, checks of log ranges or concurrency limits per class: too many nodes for lanes"
        return
    if not has_affinity(gateway.settings.pool(pool), traffic):
        yield "no monotonic reads and no read-your-writes: `affinity` or `balance` turns sticky sessions off"
    elif not policy.monotonic and not routes_by_height(gateway, pool):
        yield "no monotonic reads: the policy has no [monotonic] table"
    elif gateway.forwards and gateway.guarded.sharing.others and not is_forwarded(gateway, pool):
        yield "no monotonic reads across gateways: clients of this kind are not forwarded"
    checks_logs = gateway.pool(pool).check_log_index
    if policy.logs_method and checks_logs is False:
        yield "no check that log ranges are complete: `check_log_index` is off"
    elif policy.logs_method and checks_logs is None and traffic.only_paid:
        yield "no check that log ranges are complete: with only providers, that needs `check_log_index = true`"
