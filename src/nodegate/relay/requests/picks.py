"""Picks: values of the header `PICK`, each of which sends a call to one node of its lane."""

from __future__ import annotations

from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import PICK
from nodegate.relay.requests.sender import Sender

_BEYOND_ANY_LANE = 1_000_000


def named_pick(server: str) -> str:
    return f"0 0 ={server}"


def indexed_pick(seed: int, index: int, *, backups: bool) -> str:
    return f"{seed} {index}" if backups else f"{seed} {index} primary"


async def lane_picks(sender: Sender, decision: Decision, seed: int, *, backups: bool = True) -> list[str]:
    """One for each node in the lane of `decision`, best first. The `seed` orders equal nodes. Without `backups`, those
    are left out while there are other nodes. Raises OverBudget."""
    no_node = {PICK: indexed_pick(seed, _BEYOND_ANY_LANE, backups=backups)}  # its refusal lists the nodes
    try:
        response = await sender.fetch(b"", decision.without_cost(), no_node)
    except OSError:
        return []
    count, *servers = response.headers.get(PICK, "0").split(" ")
    # An index means another node once one before it has failed, so it serves only where HAProxy has given no name.
    by_index = (indexed_pick(seed, index, backups=backups) for index in range(len(servers), int(count)))
    return [*map(named_pick, servers), *by_index]
