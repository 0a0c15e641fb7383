"""Load shedding: an overloaded lane refuses new requests at once, instead of serving them after their clients have
left.

HAProxy has one queue timeout per backend and cannot take a request out of a queue, so the decision is made on arrival.
For each lane, a stick table counts the requests that found a queue: how many are unfinished (the backlog), how many
were admitted in the last second, and how many were completed recently. A request is shed when the backlog exceeds each
of these:

- What was admitted in the last second. Then the queue is standing, because some request has been there for longer than
  that. As in CoDel, a burst is admitted whole.
- The requests at nodes, plus what the lane completes within the target delay. So the queue's length follows the lane's
  real throughput, however heavy the overload is.
- Twice the requests at nodes, so that a lane of slow calls has the next one ready for each that ends.

A client that fills much of the lane alone, such as an indexer, is neither shed nor counted: it keeps a fixed number of
requests in flight and slows down with the nodes, and its priority offset lets other clients pass. Clients that are
exempt from limits are not shed either.
"""

from __future__ import annotations

import math
from collections.abc import Iterator

from nodegate.haproxy.config.backend import error_responses
from nodegate.haproxy.config.firewall.counters import BACKLOGS, THROUGHPUT_SECONDS, TRACK_BACKLOG, TRACK_SHORT
from nodegate.haproxy.config.language.conditions import cond, if_found, if_guard, set_var
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract import errors
from nodegate.haproxy.contract.variables import Var

MAX_BULK_CLIENTS = 8
"""The most clients of a lane that can count as bulk clients, which are exempt from load shedding.

A bulk client, such as an indexer, fills a lane's queue by itself, and slows down when the nodes do. It is recognised by
its requests in flight: more than all the lane's nodes are serving, and more than an eighth of the lane's total. If the
load comes from more clients than this, it is an ordinary overload, and is shed.
"""

TARGET_DELAY_SHARE = 0.1
"""The queueing delay that load shedding aims for, as a share of the lane's queue timeout. The target is never shorter
than the few seconds over which throughput is measured."""


def shedding_lines(style: errors.Style, pool: str, queue_timeout: float) -> Iterator[Words]:
    """Yield the rules that refuse new requests while a lane is overloaded. They must be the backend's last
    `http-request` rules, because the first is an `allow` that skips all later rules while the lane's queue is empty.

    - `queue_timeout`: the longest wait in the lane's queue, in seconds.
    """
    target_delay = max(THROUGHPUT_SECONDS, round(queue_timeout * TARGET_DELAY_SHARE))
    max_retry = math.ceil(queue_timeout)
    in_flight = f"sc_conn_cur({TRACK_SHORT})"
    yield words("http-request", "allow", "unless", *cond("queue", "gt", 0), *if_guard("account"))
    yield set_var(Var.IN_LANE, "be_conn")
    yield set_var(Var.AT_NODES, f"queue,neg,add({Var.IN_LANE})")
    bulk = (
        *cond(f"{in_flight},sub({Var.AT_NODES})", "gt", 0),
        *cond(f"{in_flight},mul({MAX_BULK_CLIENTS}),sub({Var.IN_LANE})", "gt", 0),
    )
    yield words("http-request", "allow", "if", *bulk)
    yield set_var(Var.BACKLOG, _counter("conn_cur"))
    # Add 1 to the number of recently completed requests, to avoid a division by zero when computing Retry-After.
    yield set_var(Var.COMPLETED, f"{_counter('gpc0_rate')},add(1)")
    in_time = f"var({Var.COMPLETED}),mul({target_delay}),div({THROUGHPUT_SECONDS}),add({Var.AT_NODES})"
    limits = (_counter("conn_rate"), in_time, f"var({Var.AT_NODES}),mul(2)")
    overloaded = [word for limit in limits for word in cond(f"{limit},sub({Var.BACKLOG})", "lt", 0)]
    # Retry-After is the time that the nodes need to finish the lane's pending requests. It is capped at the queue
    # timeout, after which none of them is still queued.
    drain_seconds = f"var({Var.BACKLOG}),mul({THROUGHPUT_SECONDS}),div({Var.COMPLETED}),add(1)"
    yield set_var(Var.RETRY, drain_seconds, *overloaded)
    yield set_var(Var.RETRY, f"int({max_retry})", *cond(f"var({Var.RETRY})", "gt", max_retry))
    refusal = error_responses.overloaded(style, pool, f"var({Var.RETRY})")
    yield words("http-request", "deny", *refusal, "if", *if_found(Var.RETRY))
    yield words("http-request", f"track-sc{TRACK_BACKLOG}", "be_id", "table", BACKLOGS)
    yield words("http-response", f"sc-inc-gpc0({TRACK_BACKLOG})")


def _counter(name: str) -> str:
    return f"be_id,table_{name}({BACKLOGS})"
