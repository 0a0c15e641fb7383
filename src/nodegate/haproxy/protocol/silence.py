"""Detection of hung nodes from HAProxy's counters: requests in flight, but no responses. No I/O.

The result is only a suspicion, since one heavy call looks the same. Callers must probe a node before removing it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from nodegate.errors import Malformed
from nodegate.haproxy.config.backend.servers import parse_traits
from nodegate.haproxy.protocol.reports import stat_rows
from nodegate.model.lanes import BACKEND_PREFIX, UPGRADE_LANE

SHOW_SERVERS = "show stat -1 4 -1"

_RESPONSE_COLUMNS = ("hrsp_1xx", "hrsp_2xx", "hrsp_3xx", "hrsp_4xx", "hrsp_5xx", "hrsp_other")
_COLUMNS = ("type", "pxname", "svname", "scur", "stot", "cookie", *_RESPONSE_COLUMNS)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeActivity:
    """A node's request counters in the current HAProxy worker."""

    requests: int = 0
    responses: int = 0
    """The number of responses that the node has begun to send."""
    in_flight: int = 0


def parse_activity(reply: str) -> dict[str, NodeActivity]:
    """Parse the reply to `show stat` into counters by node id, summed over lanes. Raises Malformed.

    The WebSocket lane is excluded, because its requests stay in flight for hours."""
    found: dict[str, list[int]] = {}
    for backend, name, in_flight, requests, cookie, *responses in stat_rows(reply, _COLUMNS):
        if not backend.startswith(BACKEND_PREFIX) or backend.endswith(f":{UPGRADE_LANE}"):
            continue
        node = parse_traits(cookie).node_id or name
        counters = found.setdefault(node, [0, 0, 0])
        try:
            counters[0] += int(requests)
            counters[1] += sum(map(int, filter(None, responses)))
            counters[2] += int(in_flight)
        except ValueError as error:
            raise Malformed(f"cannot parse HAProxy's report of server {backend}/{name}: {error}") from error
    return {
        node: NodeActivity(requests=requests, responses=responses, in_flight=in_flight)
        for node, (requests, responses, in_flight) in found.items()
    }


def silent_nodes(
    before: Mapping[str, NodeActivity], now: Mapping[str, NodeActivity], known: Mapping[str, int]
) -> list[str]:
    """Return the nodes that seem hung: they had requests in flight at both polls of HAProxy's counters, and began no
    response in between.

    - `known`: for each node that has already been probed on this suspicion, its request count at that time. The node is
      not returned again until it has got new requests."""
    return [
        node
        for node, counters in now.items()
        if counters.in_flight
        and (earlier := before.get(node)) is not None
        and earlier.in_flight
        and earlier.responses == counters.responses
        and earlier.requests != known.get(node)
    ]


def responses_between(
    before: Mapping[str, NodeActivity], now: Mapping[str, NodeActivity], node_id: str
) -> int:
    return now.get(node_id, NodeActivity()).responses - before.get(node_id, NodeActivity()).responses
