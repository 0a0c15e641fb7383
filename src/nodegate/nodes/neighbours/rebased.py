"""The peers of an IOTA Rebased node. Only its Prometheus metrics report them, and nothing can change them."""

from __future__ import annotations

import math
import re
from collections import defaultdict
from dataclasses import dataclass

from prometheus_client.parser import text_string_to_metric_families

from nodegate.errors import Malformed
from nodegate.nodes.neighbours.api import Api

_COUNT = "iota_network_peers"
_PER_PEER = "iota_network_peer_"
_LINES = re.compile(
    rb"^iota_network_peer(?:s|_connected|_rtt|_sent_packets|_lost_packets)[ {].*\n", re.MULTILINE
)
"""Matches the metrics about peers. Only these lines are parsed, because the whole page has about 800 kB."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Peer:
    """The connection to one peer. Values that the node does not report are None."""

    id: str
    connected: bool | None
    round_trip_ms: int | None
    sent_packets: int | None
    lost_packets: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Peers:
    """What a node reports about its peers."""

    count: int
    """The number of connected peers."""
    named: tuple[Peer, ...]
    """The peers for which the node reports individual metrics. It does so only for peers that it knows in advance, such
    as its seed peers."""


class RebasedMetrics(Api):
    """A client for the node's metrics port."""

    async def peers(self) -> Peers:
        body = await self._body("GET", "/metrics")
        try:
            return parse_peers(body)
        except ValueError as error:
            raise Malformed(f"{self.url} does not have the metrics of an IOTA Rebased node") from error


def parse_peers(page: bytes) -> Peers:
    """Read the peers from a page of metrics. Raises ValueError."""
    count = None
    values: defaultdict[str, dict[str, int]] = defaultdict(dict)
    for family in text_string_to_metric_families(b"".join(_LINES.findall(page)).decode()):
        for sample in family.samples:
            if not math.isfinite(sample.value):
                continue
            if sample.name == _COUNT:
                count = int(sample.value)
            elif "peer_id" in sample.labels:
                values[sample.labels["peer_id"]][sample.name.removeprefix(_PER_PEER)] = int(sample.value)
    if count is None:
        raise ValueError(f"{_COUNT} is missing")
    return Peers(count=count, named=tuple(_peer(name, values[name]) for name in sorted(values)))


def _peer(peer_id: str, values: dict[str, int]) -> Peer:
    return Peer(
        id=peer_id,
        connected=bool(values["connected"]) if "connected" in values else None,
        round_trip_ms=values.get("rtt"),
        sent_packets=values.get("sent_packets"),
        lost_packets=values.get("lost_packets"),
    )
