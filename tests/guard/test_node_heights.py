"""Routing by height in the native library: which node gets a call for a new block, and which heights are trusted."""

from __future__ import annotations

import ctypes
from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from guard.policies import shipped
from guard.response_cache import ResponseCache, _Text, _text, faults
from nodegate.common.model import Seconds, Server, ServerState
from nodegate.common.model.node_heights import NodeHeight, PoolHeights
from nodegate.haproxy.config.backend.server_names import server_ids
from nodegate.haproxy.contract.decision import ANY_BLOCK, PENDING_BLOCK, REQUIRED_BLOCK
from nodegate.haproxy.guard.library import FILE
from nodegate.haproxy.runtime.node_heights import MAX_LISTED_NODES, encode

LIBRARY = ctypes.CDLL(str(FILE))
NOW = ctypes.c_int64
NUMBER = ctypes.c_uint64
LIBRARY.routing_update.argtypes = (_Text, _Text, NOW)
LIBRARY.routing_update.restype = ctypes.c_bool
LIBRARY.routing_report.argtypes = (_Text, _Text, _Text, NUMBER, NOW)
LIBRARY.routing_report.restype = ctypes.c_bool
LIBRARY.routing_server_with.argtypes = (_Text, NUMBER, _Text, NUMBER, NOW, ctypes.c_char_p)

EVM = shipped("evm")


def pool_heights(height: int, nodes: dict[str, int]) -> PoolHeights:
    """A pool with a block every 12 s. Nodes whose name starts with `backup` are not preferred."""
    return PoolHeights(
        height=height,
        block_time=Seconds(12.0),
        nodes=tuple(
            NodeHeight(
                server=Server(
                    backend="pool_main",
                    name=name,
                    address="192.0.2.1",
                    port=1,
                    weight=1,
                    state=ServerState.READY,
                ),
                height=each,
                preferred=not name.startswith("backup"),
            )
            for name, each in nodes.items()
        ),
    )


class Pool(ResponseCache):
    def __init__(self) -> None:
        super().__init__(EVM)

    def probed(self, height: int, **nodes: int) -> None:
        self.see(height)
        assert LIBRARY.routing_update(_text(self.pool), _text(encode(pool_heights(height, nodes))), self.now)

    def report(self, node: str, height: int) -> bool:
        server_id = str(server_ids([node])[node])
        return bool(LIBRARY.routing_report(_text(self.pool), _text(server_id), _text(node), height, self.now))

    def server(self, newest: int, *, own: str = "", client: str = "192.0.2.1") -> str:
        out = ctypes.create_string_buffer(255)
        last = server_ids([own])[own]
        length = LIBRARY.routing_server_with(_text(self.pool), newest, _text(client), last, self.now, out)
        return out.raw[:length].decode()


def test_a_call_for_a_new_block_goes_to_a_node_that_has_it_and_to_the_clients_own_if_possible() -> None:
    pool = Pool()
    pool.probed(6, a=6, b=6, c=5, backup=6)
    assert [pool.server(block, own="b") for block in (5, 6, 7)] == ["", "b", ""]
    assert {pool.server(6, own="c", client=f"192.0.2.{last}") for last in range(50)} == {"a", "b"}
    assert pool.report("c", 7)
    assert pool.server(7, own="b") == "c"
    pool.now += 11_000
    assert pool.server(7, own="b") == ""


def test_a_subscriber_is_sent_to_the_node_that_announced_a_block_unless_it_reads_its_own_writes() -> None:
    pool = Pool()
    pool.probed(5, a=5, b=5)
    pool.announce(6, node="1")
    assert [pool.server(newest, own="b") for newest in (ANY_BLOCK, 0, PENDING_BLOCK)] == [
        "node-1",
        "node-1",
        "",
    ]
    pool.write()
    assert [pool.server(newest, own="b") for newest in (ANY_BLOCK, 0)] == ["node-1", ""]
    pool.probed(6, a=6, b=6)
    assert pool.server(ANY_BLOCK, own="b") == ""


def test_a_range_needs_a_check_unless_all_nodes_have_its_last_block_backups_included() -> None:
    pool = Pool()
    assert pool.server(REQUIRED_BLOCK + 6) == ""  # nothing is known yet
    pool.probed(6, a=6, b=6, backup=4)
    assert [pool.server(REQUIRED_BLOCK + block) for block in (4, 5, 6, 7)] == ["", "?", "?", "?"]


def test_an_absurd_height_from_a_response_or_a_probe_is_ignored() -> None:
    pool = Pool()
    pool.probed(100, a=100, b=2**40)
    assert not pool.report("a", 0xFFFFFFFFFF)
    assert pool.server(101) == ""


def test_a_wrong_but_plausible_height_expires_although_the_node_keeps_responding() -> None:
    pool = Pool()
    pool.probed(100, a=100, b=100)
    assert pool.report("a", 110)
    for _ in range(11):
        pool.now += 1000
        pool.report("a", 100)
    assert pool.server(101) == ""


def test_the_plausible_height_keeps_rising_while_the_daemon_is_away() -> None:
    pool = Pool()
    pool.probed(100, a=100)
    assert not pool.report("a", 400)
    pool.now += 300 * 12_000
    assert pool.report("a", 400)


def test_a_node_that_leaves_service_gets_no_calls_for_the_blocks_that_it_reported() -> None:
    pool = Pool()
    pool.probed(5, a=5, b=5)
    pool.report("a", 6)
    pool.probed(5, b=5)
    assert pool.server(6) == ""


def test_a_node_that_has_gone_back_loses_the_blocks_that_it_reported() -> None:
    pool = Pool()
    pool.probed(5, a=5, b=5)
    pool.report("a", 6)
    pool.probed(5, a=2, b=5)
    assert pool.server(6) == ""


def test_a_node_with_its_own_host_header_keeps_the_server_id_of_its_name() -> None:
    pool = pool_heights(5, {"a": 5})
    named = replace(pool.nodes[0], server=replace(pool.nodes[0].server, host="a.example"))
    assert encode(replace(pool, nodes=(named,))).endswith(f"|{server_ids(['a'])['a']},5,1,a.example")


def test_the_report_on_a_large_pool_fits_into_a_command() -> None:
    report = encode(pool_heights(2**63, {f"{number:0255}": 2**63 for number in range(1000)}))
    assert report.count("|") == MAX_LISTED_NODES
    assert len(report) < 15_000


@given(st.text("0123456789,|a", max_size=60), st.integers(0, 2**64 - 1))
def test_no_report_and_no_height_makes_the_library_fail(text: str, height: int) -> None:
    pool = _text("arbitrary")
    before = faults()
    LIBRARY.routing_update(pool, _text(text), 0)
    LIBRARY.routing_report(pool, _text("1"), _text("a"), height, 2**62)
    assert faults() == before
