"""Simulated HORNET 2 nodes: blocks as bytes and JSON, the API's answers, and each fault as a client sees it."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.chains.hornet import Hornet
from nodegate.errors import Malformed
from nodegate.lab.faults import fault
from nodegate.lab.hornet.blocks import Block, TaggedData, decode, from_document
from nodegate.lab.hornet.node import RAW, Stardust, StardustNode, issued_by
from nodegate.lab.http1 import Request
from nodegate.lab.outcomes import Reply
from nodegate.model import Answer, Instant, Node, Reading, Seconds

NOW = Instant(1_700_000_000.0)
HELLO = Block(parents=(b"\1" * 32,), payload=TaggedData(tag=b"nodegate", data=b"Hello"), nonce=7)
BLOCKS = st.builds(
    Block,
    parents=st.sets(st.binary(min_size=32, max_size=32), max_size=8).map(lambda ids: tuple(sorted(ids))),
    payload=st.none() | st.builds(TaggedData, tag=st.binary(max_size=64), data=st.binary(max_size=200)),
    nonce=st.integers(0, 2**64 - 1),
)


@pytest.fixture
def network() -> Stardust:
    return Stardust(seed="test", now=NOW)


@pytest.fixture
def node(network: Stardust) -> StardustNode:
    return StardustNode(network, name="hornet-1", delay=Seconds(0.0))


def asked(
    node: StardustNode,
    target: str,
    *,
    method: str = "GET",
    body: bytes = b"",
    now: Instant = NOW,
    **headers: str,
) -> tuple[int, bytes]:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    _, reply = node.dispatch(
        Request(method=method, target=target, headers=named, body=body, keep_alive=True), now
    )
    assert isinstance(reply, Reply)
    return reply.status, node.encode(reply, Seconds(0.0))


def core(node: StardustNode, path: str, *, now: Instant = NOW) -> Any:
    status, body = asked(node, f"/api/core/v2/{path}", now=now)
    assert status == 200, body
    return json.loads(body)


def sent(node: StardustNode, block: Block, *, as_json: bool = False, now: Instant = NOW) -> tuple[int, Any]:
    body = json.dumps(block.document()).encode() if as_json else block.encode()
    kind = "application/json" if as_json else RAW
    status, answer = asked(node, "/api/core/v2/blocks", method="POST", body=body, now=now, content_type=kind)
    return status, json.loads(answer)


def reading(node: StardustNode, now: Instant = NOW) -> Reading:
    responses = (asked(node, path, now=now) for path in ("/api/core/v2/info", "/api/routes"))
    answers = tuple(Answer(status=status, body=body, duration=Seconds(0.0)) for status, body in responses)
    return Hornet().read(Node(id="n", url="http://192.0.2.1", kind="hornet"), answers)


@given(BLOCKS)
def test_a_block_is_the_same_as_bytes_and_as_json(block: Block) -> None:
    assert decode(block.encode()) == from_document(json.loads(json.dumps(block.document()))) == block


@given(st.binary(max_size=120))
def test_any_bytes_are_a_block_or_malformed(raw: bytes) -> None:
    with suppress(Malformed):
        assert decode(raw).encode() == raw


def test_a_block_has_the_id_that_other_implementations_compute() -> None:
    # Sent by iota-sdk 1.1.4, which computed the id by itself.
    parents = tuple(bytes.fromhex(each) for each in PARENTS)
    block = Block(parents=parents, payload=TaggedData(tag=b"nodegate", data=b"hello"), nonce=774)
    assert block.id == "0x53f31149b114f8573d3365b877c5c398c5faba5b6edbbb7388d3e97e44468756"


PARENTS = (
    "4f00505649288e5c51c2b4b2178bdd5eef1753c6b50c6fa683b8b7092408cfa1",
    "50120c3e5c16ff0819c2511c3f5801bc8d630ae429786e51e1e34960018c8bb2",
    "be2ba4b3b1155ab8252c0feea1eae23e3e7efe9f0383a58d3beaa4ac6a362c2a",
    "e09854b45724ddbafdb573cd5901a484806ab90b927c1092315e7a09502c0413",
)


@pytest.mark.parametrize("as_json", [False, True])
def test_a_block_that_one_node_took_is_read_from_another(network: Stardust, *, as_json: bool) -> None:
    one, other = (StardustNode(network, name=name, delay=Seconds(0.0)) for name in "ab")
    assert sent(one, HELLO, as_json=as_json) == (201, {"blockId": HELLO.id})
    assert core(other, f"blocks/{HELLO.id}") == HELLO.document()
    assert asked(other, f"/api/core/v2/blocks/{HELLO.id}", accept=RAW) == (200, HELLO.encode())
    assert core(other, "tips") == {"tips": [HELLO.id]}
    assert "referencedByMilestoneIndex" not in core(one, f"blocks/{HELLO.id}/metadata")
    network.extend(Instant(NOW + 2))
    referenced = core(one, f"blocks/{HELLO.id}/metadata", now=Instant(NOW + 2))
    assert referenced["referencedByMilestoneIndex"] == network.height(Instant(NOW + 2))


def test_only_a_node_that_offers_it_does_the_work_of_others(network: Stardust) -> None:
    idle = StardustNode(network, name="idle", delay=Seconds(0.0))
    busy = StardustNode(network, name="busy", delay=Seconds(0.0), pow=True)
    parts = ("core/v2", "indexer/v1")
    assert (reading(idle).features, reading(busy).features) == (parts, ("RemotePOW", *parts))
    assert sent(idle, Block(parents=HELLO.parents))[0] == 503
    assert sent(idle, Block())[0] == 400
    status, answer = sent(busy, Block(payload=HELLO.payload), as_json=True)
    made = core(busy, f"blocks/{answer['blockId']}")
    assert (status, len(made["parents"]), int(made["nonce"]) > 0) == (201, 4, True)


@pytest.mark.parametrize(
    ("body", "kind", "status"),
    [(b"{", "application/json", 400), (b"\2", RAW, 400), (b"a=b", "application/x-www-form-urlencoded", 415)],
)
def test_an_invalid_block_is_refused(node: StardustNode, body: bytes, kind: str, status: int) -> None:
    assert asked(node, "/api/core/v2/blocks", method="POST", body=body, content_type=kind)[0] == status


def test_public_routes_are_matched_by_the_end_of_the_uri_as_on_the_real_node(node: StardustNode) -> None:
    assert asked(node, "/api/core/v2/peers")[0] == 400
    assert asked(node, "/api/core/v2/peers?/health")[0] == 200
    assert asked(node, "/elsewhere")[0] == 403
    assert asked(node, "/api/core/v2/info", method="DELETE")[0] == 405


def test_a_node_is_healthy_until_its_newest_milestone_is_five_minutes_old(node: StardustNode) -> None:
    assert asked(node, "/health") == (200, b"")
    assert asked(node, "/health", now=Instant(NOW + 299)) == (200, b"")
    assert asked(node, "/health", now=Instant(NOW + 300)) == (503, b"")


def test_each_fault_is_seen_in_the_info(node: StardustNode) -> None:
    well = reading(node)
    assert (well.height, well.claimed_tip, well.healthy) == (node.height(NOW), node.height(NOW), True)
    seen = {}
    for name in ("lag", "lie", "wrong-chain", "snapshot", "unhealthy"):
        node.set_fault(fault(name), NOW)
        seen[name] = reading(node)
    assert well.height is not None
    assert (seen["lag"].height, seen["lag"].claimed_tip) == (well.height - 20, well.height)
    assert seen["lie"].height == well.height + 1_000_000
    assert seen["wrong-chain"].chain != well.chain
    assert (seen["snapshot"].head_time, seen["snapshot"].healthy) == (None, False)
    assert (seen["unhealthy"].height, seen["unhealthy"].healthy) == (well.height, False)


def test_a_frozen_node_stalls_and_reports_itself_healthy(node: StardustNode, network: Stardust) -> None:
    node.set_fault(fault("frozen"), NOW)
    network.extend(Instant(NOW + 2))
    later = reading(node, Instant(NOW + 2))
    assert (later.height, later.healthy) == (reading(node).height, True)


def test_a_pruned_node_has_its_last_milestones_only(node: StardustNode) -> None:
    newest = node.height(NOW)
    assert core(node, f"milestones/by-index/{newest - 10}")["index"] == newest - 10
    node.set_fault(fault("pruned", milestones=10), NOW)
    assert core(node, "info")["status"]["pruningIndex"] == newest - 10
    assert asked(node, f"/api/core/v2/milestones/by-index/{newest - 10}")[0] == 404
    assert core(node, f"milestones/by-index/{newest - 9}")["index"] == newest - 9


def test_a_node_that_is_three_milestones_behind_serves_no_tips_and_takes_no_blocks(
    node: StardustNode,
) -> None:
    node.set_fault(fault("lag", milestones=2), NOW)
    assert asked(node, "/api/core/v2/tips")[0] == 200
    assert sent(node, HELLO)[0] == 201
    node.set_fault(fault("lag", milestones=3), NOW)
    assert asked(node, "/api/core/v2/tips")[0] == 503
    assert sent(node, HELLO)[0] == 503


def test_the_nodes_own_token_opens_what_is_protected_below_api_only(node: StardustNode) -> None:
    own, others = (f"Bearer {issued_by(name)}" for name in ("hornet-1", "hornet-2"))
    assert asked(node, "/api/core/v2/peers", authorization=own) == (200, b"[]")
    assert asked(node, "/api/core/v2/peers", authorization=others)[0] == 401
    assert asked(node, "/elsewhere", authorization=own)[0] == 403
    prune = "/api/core/v2/control/database/prune"
    top = node.height(NOW)
    for body, status in ((top - 5, 200), (top - 9, 200), (top, 400), (-1, 400), (True, 400), ("1", 400)):
        text = json.dumps({"index": body}).encode()
        assert asked(node, prune, method="POST", body=text, authorization=own)[0] == status
    assert asked(node, prune, method="POST", body=b"[]", authorization=own)[0] == 400
    assert core(node, "info")["status"]["pruningIndex"] == top - 5


def test_an_unplugged_node_has_no_indexer(node: StardustNode) -> None:
    outputs = "/api/indexer/v1/outputs/basic?address=x"
    status, body = asked(node, outputs)
    assert (status, json.loads(body)["items"]) == (200, [])
    node.set_fault(fault("unplugged"), NOW)
    assert asked(node, outputs)[0] == 404


ID = "0x" + "01" * 32
TAG = {"type": 5, "tag": "0x01"}


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"protocolVersion": 1}, "protocolVersion invalid: 1"),
        ({"parents": [ID[:-2]]}, "a parent's id does not have 32 bytes"),
        ({"parents": [ID, ID]}, "the parents are not sorted, or one is there twice"),
        ({"parents": [f"0x{place:064x}" for place in range(9)]}, "more than 8 parents"),
        ({"parents": "0x"}, "parents or payload have the wrong type"),
        ({"payload": [1]}, "parents or payload have the wrong type"),
        ({"payload": {"type": 6}}, "takes tagged data (5) only"),
        ({"payload": TAG | {"tag": "0x" + "00" * 65}}, "the tag has more than 64 bytes"),
        ({"payload": TAG | {"data": "0x" + "00" * 32_768}}, "the block has more than 32768 bytes"),
        ({"payload": TAG | {"data": "00"}}, "0x-prefixed hexadecimal string"),
        ({"nonce": str(2**64)}, "the nonce is not a string with a 64-bit number"),
        ({"nonce": "-1"}, "the nonce is not a string with a 64-bit number"),
    ],
)
def test_each_rule_for_blocks_is_named(changes: dict[str, Any], words: str) -> None:
    with pytest.raises(Malformed) as refusal:
        from_document({"protocolVersion": 2, "parents": [ID], "payload": TAG} | changes)
    assert words in str(refusal.value)


def test_a_block_may_be_as_large_as_the_rules_say() -> None:
    most = {"parents": [f"0x{place:064x}" for place in range(8)], "nonce": str(2**64 - 1)}
    assert (
        len(from_document({"protocolVersion": 2, "payload": TAG | {"tag": "0x" + "00" * 64}} | most).parents)
        == 8
    )


def test_a_late_node_receives_other_nodes_blocks_late(network: Stardust, node: StardustNode) -> None:
    late = StardustNode(network, name="late", delay=Seconds(0.0))
    late.set_fault(fault("late", seconds=1), NOW)
    foreign = sent(node, HELLO)[1]["blockId"]
    own = sent(late, Block(parents=HELLO.parents, nonce=8))[1]["blockId"]
    assert asked(late, f"/api/core/v2/blocks/{own}")[0] == 200
    assert asked(late, f"/api/core/v2/blocks/{foreign}")[0] == 404
    assert asked(late, f"/api/core/v2/blocks/{foreign}", now=Instant(NOW + 1))[0] == 200
