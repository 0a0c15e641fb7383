"""Routing by height in the native library: which node gets a call for a new block, and which heights are trusted."""

from __future__ import annotations

import ctypes
from collections import Counter
from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from guard.policies import shipped
from guard.response_cache import ResponseCache, _Text, _text, faults
from nodegate.haproxy.config.backend.server_names import server_ids
from nodegate.haproxy.config.buffers import MIN_BUFFER_BYTES
from nodegate.haproxy.contract.decision import ANY_BLOCK, PENDING_BLOCK, REQUIRED_BLOCK
from nodegate.haproxy.guard.library import FILE
from nodegate.haproxy.runtime.node_heights import MAX_LISTED_NODES, NO_REPORT, RunningIds, commands_for
from nodegate.model import Instant, Seconds, Server, ServerState
from nodegate.model.node_heights import NodeHeight, PoolHeights, ProbedHead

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


def report_of(pool: PoolHeights, running: RunningIds | None = None) -> str:
    """The report as the guard gets it: in one piece."""
    commands = (command.split() for command in commands_for("main", pool, running or {}))
    return "|".join(words[-1] for words in commands if words[1] != "heads")


def many_nodes(height: int, count: int = MAX_LISTED_NODES, prefix: str = "n") -> dict[str, int]:
    return {f"{prefix}{number}": height for number in range(count)}


class Pool(ResponseCache):
    def __init__(self) -> None:
        super().__init__(EVM)

    def probed(self, height: int, **nodes: int) -> None:
        self.see(height)
        self.update(report_of(pool_heights(height, nodes)))

    def update(self, report: str) -> None:
        assert LIBRARY.routing_update(_text(self.pool), _text(report), self.now)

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
    assert report_of(replace(pool, nodes=(named,))).endswith(f"|{server_ids(['a'])['a']},5,1,a.example")


def test_each_node_of_the_largest_pool_keeps_its_clients_if_it_has_the_block() -> None:
    pool = Pool()
    nodes = many_nodes(6)
    pool.probed(6, **nodes | {"n0": 5})
    assert [name for name in nodes if pool.server(6, own=name) != name] == ["n0"]
    assert pool.report("n999", 7)
    assert pool.server(7, own="n1") == "n999"


def test_the_clients_of_a_node_that_lags_are_spread_over_a_large_pool() -> None:
    pool = Pool()
    ahead = many_nodes(6, 500, "ahead")
    pool.probed(6, **ahead, **many_nodes(5, 500))
    chosen = Counter(pool.server(6, own="n0", client=f"2001:db8::{last:x}") for last in range(1000))
    assert chosen.keys() <= ahead.keys()
    assert max(chosen.values()) < 12


def test_a_pool_keeps_what_responses_have_shown_when_it_grows_and_shrinks() -> None:
    pool = Pool()
    pool.probed(5, a=5, b=5)
    pool.report("a", 6)
    pool.probed(5, a=5, b=5, **many_nodes(5, 998))
    assert pool.server(6, own="b") == "a"
    pool.probed(5, a=5, b=5)
    assert pool.server(6, own="b") == "a"


def test_all_nodes_of_the_largest_pool_can_be_replaced_again_and_again() -> None:
    pool = Pool()
    for prefix in "abcd":
        nodes = many_nodes(6, prefix=prefix)
        for _ in range(2):
            pool.probed(6, **nodes | {f"{prefix}0": 5})
            assert pool.server(6, own=f"{prefix}999") == f"{prefix}999"
            pool.now += 10_000


def test_a_node_is_known_by_the_id_that_haproxy_has_given_it() -> None:
    for others in ({}, many_nodes(6, 100)):
        pool = Pool()
        heights = pool_heights(6, {"a": 6, "b": 6, "c": 5, **others})
        ids = server_ids("ab")
        pool.update(report_of(heights))
        pool.update(report_of(heights, {("a", None): ids["b"], ("b", None): ids["a"]}))
        assert [pool.server(6, own=name) for name in "ab"] == ["b", "a"]


def test_a_pool_that_gets_no_more_reports_is_not_routed_by_the_last_one() -> None:
    pool = Pool()
    pool.probed(6, a=6, b=5)
    pool.update(NO_REPORT)
    assert [pool.server(block, own="b") for block in (6, REQUIRED_BLOCK + 6)] == ["", ""]


def test_each_command_for_the_largest_pool_fits_into_haproxys_buffer() -> None:
    pool = pool_heights(2**63, {f"{number:0255}": 2**63 for number in range(MAX_LISTED_NODES)})
    head = ProbedHead(height=2**63, hash="0x" + "f" * 64, started=Instant(2e9))
    pool = replace(pool, nodes=tuple(replace(node, head=head, has_backends=True) for node in pool.nodes))
    larger = replace(pool, nodes=(*pool.nodes, pool.nodes[0]))
    commands = [*commands_for("p" * 255, pool, {}), *commands_for("p" * 255, larger, {})]
    assert max(map(len, commands)) < MIN_BUFFER_BYTES - 1024
    header, *records = report_of(pool).split("|")
    assert (header.split(",")[4], len(records)) == ("1", MAX_LISTED_NODES)


def test_the_report_on_a_larger_pool_says_that_it_is_incomplete() -> None:
    header, *_ = report_of(pool_heights(5, many_nodes(5, MAX_LISTED_NODES + 1))).split("|")
    assert header == "5,12000,5,5,0"


@given(st.text("0123456789,|a", max_size=60), st.integers(0, 2**64 - 1))
def test_no_report_and_no_height_makes_the_library_fail(text: str, height: int) -> None:
    pool = _text("arbitrary")
    before = faults()
    LIBRARY.routing_update(pool, _text(text), 0)
    LIBRARY.routing_report(pool, _text("1"), _text("a"), height, 2**62)
    assert faults() == before
