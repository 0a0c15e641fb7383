"""One table of the ways to spell a block, against geth and against each parser: the relay's, the guard's, and the guard's
as Lua calls it."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import aiohttp
import pytest

from guard.engines import InHAProxy
from guard.policies import shipped
from nodegate.haproxy.contract.decision import ANY_BLOCK, PENDING_BLOCK, Decision, Outcome
from nodegate.haproxy.guard.library import Guard
from nodegate.model import Heights
from nodegate.policy.compiler.program import guard_entries
from nodegate.relay.block_ids import EARLIEST, LATEST, PENDING, TAGS, parse_block, range_bound
from support.nodes.geth import Geth, needs_geth

HASH = "0x" + "ab" * 32
UPPER_CASE_HASH = HASH.upper()
ACCOUNT = "0x" + "11" * 20
HEIGHTS = Heights(head=100, final=50, cacheable=50)
INVALID_PARAMS = -32602

Block = int | str | None

ACCEPTED: list[tuple[object, Block]] = [
    ("0x0", 0),
    ("0x1a", 26),
    ("0x1A", 26),
    ("0X1a", 26),
    ("0x5f", 95),
    *((tag, tag) for tag in sorted(TAGS)),
    (HASH, HASH),
    (UPPER_CASE_HASH, UPPER_CASE_HASH),
    ({"blockNumber": "0x1a"}, 26),
    ({"blockNumber": "0X1a"}, 26),
    ({"blockNumber": "pending"}, PENDING),
    ({"blockNumber": "finalized"}, "finalized"),
    ({"BLOCKNUMBER": "0x1a"}, 26),
    ({"blockNumber": "0x1a", "blockHash": None}, 26),
    ({"blockNumber": "0x1a", "unknown": 1}, 26),
    ({"blockHash": HASH}, HASH),
    ({"blockhash": HASH, "requireCanonical": True}, HASH),
    ({"blockNumber": None, "blockHash": HASH}, HASH),
]
"""What geth accepts (`BlockNumberOrHash` in its `rpc/types.go`), and the block that it reads."""

LENIENT: list[tuple[object, Block]] = [("0x01a", 26), ("26", 26), (26, 26)]
"""What geth rejects, but other nodes accept. A parser reads this block, or none."""

INVALID: list[object] = [
    "", "0x", "1a", "0x1g", "0x1_a", "2_6", "0b11", "0o32", "+26", "-0x1", " 0x1a", "0x1a ", "Latest", "head",
    "0x1" + "0" * 16, f"0x{26:040x}", -1, True, ["0x1a"], {"blockNumber": "1a"}, {"blockNumber": {"blockNumber": "0x1a"}},
]  # fmt: skip

RANGE_STARTS = [
    (spelling, block) for spelling, block in ACCEPTED if isinstance(spelling, str) and len(spelling) < 66
]
"""A filter's `fromBlock` is neither a hash nor an object."""


def call(method: str, *params: object) -> bytes:
    document = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    return json.dumps(document, separators=(",", ":")).encode()


@pytest.fixture(scope="module")
def guard() -> Guard:
    entries = guard_entries(shipped("evm"), "evm")
    version, count = entries["evm"].split()
    return Guard("evm", [entries[f"evm/{version}/{number}"] for number in range(int(count))])


def decide(guard: Guard, spelling: object) -> Decision:
    return guard.validate_body(call("eth_getBalance", ACCOUNT, spelling), heights=HEIGHTS)


def routing_of(decision: Decision) -> tuple[int, bool]:
    """The block that a node needs, and whether the persistent cache may have the result."""
    assert decision.allowed is not None
    return decision.allowed.newest_block, decision.outcome is Outcome.FAN_OUT


def routing_for(block: Block) -> tuple[int, bool]:
    if isinstance(block, int):
        return block, block <= 50
    if block == PENDING:
        return PENDING_BLOCK, False
    if block is None or block in TAGS:
        return 0, False
    return ANY_BLOCK, True


@pytest.mark.parametrize(("spelling", "block"), ACCEPTED)
def test_all_parsers_read_the_block_that_geth_reads(guard: Guard, spelling: object, block: Block) -> None:
    assert parse_block(spelling) == block
    assert routing_of(decide(guard, spelling)) == routing_for(block)


@pytest.mark.parametrize(("spelling", "block"), LENIENT)
def test_no_parser_reads_another_block_than_a_lenient_node(
    guard: Guard, spelling: object, block: Block
) -> None:
    assert parse_block(spelling) == block
    assert routing_of(decide(guard, spelling))[0] in {block, 0}


@pytest.mark.parametrize("spelling", INVALID)
def test_no_parser_reads_a_block_in_an_invalid_argument(guard: Guard, spelling: object) -> None:
    assert parse_block(spelling) is None
    assert routing_of(decide(guard, spelling)) == routing_for(None)


@pytest.mark.parametrize(
    "spelling",
    [b'{"blockNumber":"0x1","BLOCKNUMBER":"latest"}', '{"bloc\u212aNumber":"0x1"}'.encode(), rb'{"\u0062lockNumber":"0x1"}'],
)  # fmt: skip
def test_the_guard_refuses_field_names_that_nodes_match_differently(guard: Guard, spelling: bytes) -> None:
    body = call("eth_getBalance", ACCOUNT, "BLOCK").replace(b'"BLOCK"', spelling)
    assert guard.validate_body(body, heights=HEIGHTS).refusal is not None


@pytest.fixture
def haproxy(tmp_path: Path) -> Iterator[InHAProxy]:
    """With the command `range CALL`, which calls the function that `provider_terms.lua` uses."""
    engine = InHAProxy(shipped("evm"), tmp_path)
    with (tmp_path / "guard.lua").open("a") as program:
        program.write(
            'core.register_cli({ "range" }, "", function(applet, _, text)'
            ' applet:send(tostring(guard.range_blocks("main", text))) end)\n'
        )
    try:
        engine.start()
        yield engine
    finally:
        engine.stop()


def test_all_parsers_read_the_same_range(haproxy: InHAProxy) -> None:
    haproxy.set_heights(HEIGHTS)
    heights = {EARLIEST: 0, "safe": 50, "finalized": 50, LATEST: 100, PENDING: 100}
    for spelling, block in RANGE_STARTS:
        first = heights[block] if isinstance(block, str) else block
        text = call("eth_getLogs", {"fromBlock": spelling, "toBlock": "0x64"}).decode()
        assert (spelling, int(haproxy.command(f"range {text}"))) == (spelling, 100 - first + 1)
        is_fixed = isinstance(block, int) or block == EARLIEST
        assert range_bound(spelling) == (first if is_fixed else None)
    assert int(haproxy.command(f"range {call('eth_getLogs', {'blockHash': HASH}).decode()}")) == 1


@pytest.mark.system
@needs_geth
async def test_the_table_says_what_geth_accepts() -> None:
    async with Geth("geth") as node, aiohttp.ClientSession() as session:

        async def is_accepted(method: str, *params: object) -> bool:
            headers = {"content-type": "application/json"}
            async with session.post(node.url, data=call(method, *params), headers=headers) as response:
                error = (await response.json()).get("error", {})
            return not (error.get("code") == INVALID_PARAMS and "invalid argument" in error["message"])

        for spelling, _ in ACCEPTED:
            assert await is_accepted("eth_getBalance", ACCOUNT, spelling), spelling
        for spelling, _ in RANGE_STARTS:
            assert await is_accepted("eth_getLogs", {"fromBlock": spelling}), spelling
        for spelling in (*INVALID, *(spelling for spelling, _ in LENIENT)):
            assert not await is_accepted("eth_getBalance", ACCOUNT, spelling), spelling
