"""The record of a pool's nodes, as it concerns one request. The guard keeps it. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from nodegate.haproxy.contract.referrals import Flag, RecordText


class Node(Struct, frozen=True, kw_only=True):
    """`id` and `server` are HAProxy's. The fields from `is_preferred` on are known only for a node with a height."""

    id: int
    server: str
    flags: str = ""
    is_preferred: bool = False
    """It is no backup."""
    has_floor: bool = False
    is_open: bool = False
    """The client has an open read there."""
    is_home: bool = False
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
    """`ticket` is for an attempt that starts now. `height` is that of the client's floor. The floor `is_held` for a few
    seconds after the client has seen it, and the client `is_writing` for a few seconds after a write."""

    text: RecordText
    nodes: Mapping[str, Node]
    by_floor: tuple[Node, ...]
    by_block: tuple[Node, ...]
    ticket: str = ""
    height: int = 0
    is_held: bool = False
    is_fresh: bool = False
    """The client has seen the floor within the last second."""
    is_writing: bool = False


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
