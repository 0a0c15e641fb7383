"""Queries and parses the nodes' response times, as the guard measures them (`guard/latency`). No I/O."""

from __future__ import annotations

import re

from nodegate.model.latency import ClientVotes, Votes

SHOW_LATENCY = "nodegate latency"

_ROW = re.compile(r"^(\S+) (\S+): (\d+)((?: \d+)*)$", re.MULTILINE)


def parse_votes(reply: str) -> Votes:
    """Parse the guard's latency report into the delays that clients have seen, by node and class of call. The result is
    empty if HAProxy has no guard, or one that is too old to measure latency."""
    votes: dict[str, dict[str, ClientVotes]] = {}
    for node, call_class, clients, delays_ms in _ROW.findall(reply):
        delays = tuple(int(each) / 1000 for each in delays_ms.split())
        votes.setdefault(node, {})[call_class] = ClientVotes(int(clients), delays)
    return votes
