"""Sampling for audits, in the lanes of pools that have third parties. See docs/concepts/trust.md.

The filter in `audits.lua` only copies. A sampled request takes the same path as any other, so its node cannot recognise
it, and its client does not depend on the relay.
"""

from __future__ import annotations

from nodegate.haproxy.config.backend.writers import WRITE_LANE
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.limits import CALLS_PER_SAMPLE, MAX_SAMPLE_BYTES
from nodegate.model.lanes import UPGRADE_LANE

REQUESTS_PER_WATCHED = 4
"""One in this many requests is a candidate for an audit. HAProxy runs the others without the sampling filter.

A candidate's chance of being copied to the relay grows with its number of calls, so a large batch always is. Auditing a
few calls of many batches finds a wrong result much sooner than auditing all calls of a few.
"""


def sampling_lines(gateway: GatewaySpec, pool: str, lane: str) -> tuple[Words, ...]:
    if not gateway.traffic_of(pool).audited or gateway.guarded.of(pool) is None or lane == UPGRADE_LANE:
        return ()
    rates = (REQUESTS_PER_WATCHED, CALLS_PER_SAMPLE // REQUESTS_PER_WATCHED)
    if lane == WRITE_LANE and gateway.traffic_of(pool).audits_writes:
        rates = (1, 1)
    elif gateway.traffic_of(pool).grpc:  # for gRPC, only transaction executions are audited
        return ()
    return (
        words("filter", "lua.nodegate_sample", gateway.paths.subscriptions_socket, *rates, MAX_SAMPLE_BYTES),
    )
