"""Finds nodes that have requests and give no answers, from HAProxy's counters. No I/O here.

It is a suspicion only: one heavy call looks the same. Whoever asks must ask the node itself before it is taken out.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from nodegate.common.errors import Malformed
from nodegate.common.model.lanes import BACKEND_PREFIX, UPGRADE_LANE
from nodegate.haproxy.config.backend.servers import read_traits
from nodegate.haproxy.protocol.reports import stat_rows

SHOW_SERVERS = "show stat -1 4 -1"

_ANSWERS = ("hrsp_1xx", "hrsp_2xx", "hrsp_3xx", "hrsp_4xx", "hrsp_5xx", "hrsp_other")
_COLUMNS = ("type", "pxname", "svname", "scur", "stot", "cookie", *_ANSWERS)


@dataclass(frozen=True, slots=True, kw_only=True)
class Work:
    """What a node had to do since HAProxy's start: requests, answers that have begun, and requests under way now."""

    requests: int = 0
    answers: int = 0
    under_way: int = 0


def read_work(reply: str) -> dict[str, Work]:
    """The work of each node in all lanes, by node id, from the reply to `SHOW_SERVERS`. Raises Malformed.

    WebSockets with a lane of their own are left out: they are under way for hours.
    """
    found: dict[str, list[int]] = {}
    for backend, name, under_way, requests, cookie, *answers in stat_rows(reply, _COLUMNS):
        if not backend.startswith(BACKEND_PREFIX) or backend.endswith(f":{UPGRADE_LANE}"):
            continue
        node = read_traits(cookie).node_id or name
        work = found.setdefault(node, [0, 0, 0])
        try:
            work[0] += int(requests)
            work[1] += sum(map(int, filter(None, answers)))
            work[2] += int(under_way)
        except ValueError as error:
            raise Malformed(f"HAProxy's report of server {backend}/{name} is odd: {error}") from error
    return {
        node: Work(requests=requests, answers=answers, under_way=under_way)
        for node, (requests, answers, under_way) in found.items()
    }


def silent_nodes(before: Mapping[str, Work], now: Mapping[str, Work], known: Mapping[str, int]) -> list[str]:
    """The nodes that had requests at both looks and have begun no answer in between.

    `known` are those whose silence was looked into, by how many requests they had had by then: without a newer one
    there is nothing new to ask.
    """
    return [
        node
        for node, work in now.items()
        if work.under_way
        and (earlier := before.get(node)) is not None
        and earlier.under_way
        and earlier.answers == work.answers
        and earlier.requests != known.get(node)
    ]


def answered(before: Mapping[str, Work], now: Mapping[str, Work], node_id: str) -> int:
    """How many answers the node has begun between the two looks."""
    return now.get(node_id, Work()).answers - before.get(node_id, Work()).answers
