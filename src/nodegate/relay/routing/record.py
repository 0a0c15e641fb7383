"""Parses the *record*: the guard's snapshot of a pool's nodes, and of what one client has seen. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from nodegate.haproxy.contract.referrals import Flag, RecordText


class Node(Struct, frozen=True, kw_only=True):
    """One node in the guard's snapshot. The boolean fields are filled in only if the guard knows the node's height."""

    id: int
    """HAProxy's numeric id of the node's server."""
    server: str
    flags: str = ""
    is_preferred: bool = False
    """True if the node is neither a backup nor deprioritised."""
    has_floor: bool = False
    """True if the node is known to have the client's floor."""
    is_open: bool = False
    """True if this node has sent the client a response that names no block, such as a balance, and the guard does not
    know yet how high the node was then."""
    is_home: bool = False
    """True if this is the client's sticky node."""
    is_reachable: bool = False
    is_on_newest_branch: bool = False

    def has(self, flag: Flag) -> bool:
        return flag in self.flags

    @property
    def is_up(self) -> bool:
        return Flag.UP in self.flags

    @property
    def is_trusted(self) -> bool:
        return Flag.TRUSTED in self.flags


class Record(Struct, frozen=True, kw_only=True):
    """The guard's snapshot of a pool's nodes and of one client."""

    text: RecordText
    nodes: Mapping[str, Node]
    by_floor: tuple[Node, ...]
    """The candidate nodes for monotonic reads, each marked with whether it has the client's floor."""
    by_block: tuple[Node, ...]
    """The candidate nodes for a request that needs a certain block or its logs, including those that lack the block."""
    ticket: str = ""
    """The guard's current monotonic-read state for the client, as a string. HAProxy keeps it with an attempt that
    starts now, to check that the response is not stale."""
    height: int = 0
    """The height of the client's floor."""
    is_held: bool = False
    """True for a few seconds after the client has seen its newest block. Meanwhile the guard insists on a node with
    that block."""
    is_fresh: bool = False
    """True if the client has seen its newest block within the last second."""
    is_writing: bool = False
    """True for a few seconds after the client has sent a write."""


def parse_record(text: RecordText) -> Record:
    nodes = {}
    for line in text.servers.splitlines():
        number, server, flags = line.split(" ")
        nodes[server] = Node(id=int(number), server=server, flags=flags)
    by_block = []
    for line in text.by_block.splitlines():
        _, is_preferred, _, server = line.split(" ")
        by_block.append(replace(nodes[server], is_preferred=is_preferred == "1"))
    ticket, _, lines = text.floor.partition("\n")
    summary, *node_lines = lines.splitlines() or ["0 0 0"]
    by_floor = tuple(_with_floor(nodes, line) for line in node_lines)
    height, hold, is_writing = map(int, summary.split(" "))
    return Record(
        text=text,
        nodes=nodes | {node.server: node for node in by_floor},
        by_floor=by_floor,
        by_block=tuple(by_block),
        ticket=ticket,
        height=height,
        is_held=hold > 0,
        is_fresh=hold > 1,
        is_writing=bool(is_writing),
    )


def _with_floor(nodes: Mapping[str, Node], line: str) -> Node:
    _, preferred, has_floor, is_open, home, reachable, newest, server = line.split(" ")
    return replace(
        nodes[server],
        is_preferred=preferred == "1",
        has_floor=has_floor == "1",
        is_open=is_open == "1",
        is_home=home == "1",
        is_reachable=reachable == "1",
        is_on_newest_branch=newest == "1",
    )
