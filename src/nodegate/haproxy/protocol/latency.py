"""The guard's report on nodes' response times (`guard/latency`). No I/O."""

from __future__ import annotations

import re

from nodegate.common.model.latency import ClientVotes

SHOW_LATENCY = "nodegate latency"

_ROW = re.compile(r"^(\S+) (\d+) (\d+)$", re.MULTILINE)


def parse_votes(reply: str) -> dict[str, ClientVotes]:
    """The reply to `SHOW_LATENCY` by node id. Empty if HAProxy does not know the command: it has no guard, or an older one."""
    return {node: ClientVotes(int(slow), int(clients)) for node, slow, clients in _ROW.findall(reply)}
