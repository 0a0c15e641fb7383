"""Answers that are given again: to the question that they answer, and to nobody for too long."""

from __future__ import annotations

import gzip
import json
from random import Random
from typing import Any

import pytest

from guard.answering import Answers, Lookup, faults
from guard.policies import shipped
from nodegate.common.documents import parse
from nodegate.nodes.kinds.policies import load_policy

OPEN = 'default = "allow"\n[methods.read]\ncache = 60\nfinal = true\nunknown_args = "allow"\n'
"""A method whose answers hold for ever, whatever it is asked for."""

READ = b'{"jsonrpc":"2.0","id":7,"method":"read","params":[]}'


OWN = b"cache-control: No-Cache\r\n"
"""With this a client gets what a node says."""


def answers(kind: str = "evm", toml: str = "") -> Answers:
    """Those under the shipped policy with `toml` over it, of a pool whose nodes are at block 5."""
    policy = load_policy(kind, parse(toml, file="policy.toml")).policy if toml else shipped(kind)
    made = Answers(policy)
    made.see(5)
    return made


def rpc(method: str, *params: object, id: object = 1) -> bytes:
    return json.dumps({"jsonrpc": "2.0", "id": id, "method": method, "params": params}).encode()


def result(value: object, id: object = 1) -> bytes:
    return json.dumps({"jsonrpc": "2.0", "id": id, "result": value}).encode()


def batch(*texts: bytes) -> bytes:
    return b"[" + b", ".join(texts) + b"]"


@pytest.mark.parametrize(
    ("said", "given"),
    [
        (b'{"jsonrpc":"2.0","id":7,"result":"0x1"}', '"0x1"'),
        (b'{"id":7,"jsonrpc":"2.0","result":{"id":8}}', '{"id":8}'),
        (b' {"jsonrpc": "2.0", "id": 7, "result": [1,\r\n\t{}]}\n', "[1,{}]"),
        (b'{"jsonrpc":"2.0","result":"0x1","id":7}', '"0x1"'),
        (b'{"jsonrpc":"2.0","id":7,"result":"\\"} \\\\"}', '"\\"} \\\\"'),
        (b'{"jsonrpc":"2.0","id":8,"result":"0x1"}', None),
        (b'{"jsonrpc":"2.0","id":"7","result":"0x1"}', None),
        (b'{"jsonrpc":"2.0","result":{"id":7}}', None),
        (b'{"jsonrpc":"2.0","result":"0x1"}', None),
        (b'{"id":7,"result":"0x1"}', None),
        (b'{"jsonrpc":"2.0","id":7,"result":null}', None),
        (b'{"jsonrpc":"2.0","id":7,"error":{"code":1,"message":"no"}}', None),
        (b'{"jsonrpc":"2.0","id":7,"result":"0x1","error":{"code":1}}', None),
        (b'{"jsonrpc":"2.0","id":7,"result":{"a":"0x1"}', None),
        (b'{"jsonrpc":"2.0","id":7,"result":{"a":"0x1}}', None),
        (b'{"jsonrpc":"2.0","id":7,"result":"0x1"}{}', None),
        (b'{"jsonrpc":"2.0","id":7,"result":"\0"}', None),
        (b'{"jsonrpc":"2.0","id":7,"result":"\x7f"}', None),
        (b'[{"jsonrpc":"2.0","id":7,"result":1}]', None),
        pytest.param(b'{"jsonrpc":"2.0","id":7,"result":"%s"}' % (b"1" * 2**23), None, id="8 MiB"),
        (b"<html>{}</html>", None),
        (b"", None),
    ],
)  # fmt: skip
def test_only_a_whole_and_good_answer_to_the_call_is_given_again(said: bytes, given: str | None) -> None:
    kept = answers(toml=OPEN)
    first = kept.ask(READ)
    assert first.word == "first"
    kept.keep(first, said)
    found = kept.ask(READ.replace(b"7", b'"x"'))
    if given is None:
        assert found.word == "first"
    else:
        assert found.text.decode() == '{"jsonrpc":"2.0","id":"x","result":' + given + "}"


def test_a_command_is_answered_by_the_whole_text_unless_the_node_does_not_know() -> None:
    kept = answers("iri")
    info = b'{"command": "getNodeInfo"}'
    height = b'"latestSolidSubtangleMilestoneIndex": 5'
    for said in (
        b'{"error":"busy"}',
        b'{"exception":"x"}',
        b'{"a":"%s", %s}' % (b"9" * 2673, height),
        b'{"a":1',
        b"{}",
    ):
        kept.keep(kept.ask(info), said)
        assert kept.ask(info).word == "first", said
    kept.keep(kept.ask(info), b'{"appName": "IRI", %s}' % height)
    assert kept.ask(b'{"command":"getNodeInfo"}').json == {
        "appName": "IRI",
        "latestSolidSubtangleMilestoneIndex": 5,
    }


def test_a_rest_answer_is_for_all_who_ask_the_same_host_for_the_same_form() -> None:
    kept = answers("hornet", "[methods.treasury]\ncache = 60\n")

    def ask(headers: bytes, path: str = "/api/core/v2/treasury") -> Lookup:
        return kept.ask(b"", headers=headers, method="treasury", path=path)

    headers = b"host: a\r\naccept: */*\r\nuser-agent: x\r\n\r\n"
    typed = b"content-type: application/json; charset=UTF-8\r\n"
    for said in (
        b"content-type: text/plain\r\n",
        b"date: x\r\n",
        typed + b"set-cookie: a=b\r\n",
        typed + b"vary: cookie\r\n",
    ):
        kept.keep(ask(headers), b"[]", headers=said)
        assert ask(headers).word == "first", said
    kept.keep(ask(headers), b'[{"amount": "1"}]', headers=typed + b"vary: Origin\r\ndate: x\r\n")
    assert ask(headers.replace(b"x", b"y")).json == [{"amount": "1"}]
    for other in (headers.replace(b"*/*", b"text/html"), headers.replace(b"host: a", b"host: b")):
        assert ask(other).word == "first"
    assert ask(headers, "/api/core/v2/treasury?a=|b").word == "first"


GZIP = b"content-encoding: gzip\r\n"
ACCEPTS_GZIP = b"accept-encoding: gzip\r\n"


@pytest.mark.parametrize(
    ("body", "headers", "word"),
    [
        (gzip.compress(result("0x1")), GZIP, "hit"),
        (gzip.compress(result("0x1"))[:-1], GZIP, "first"),
        (gzip.compress(result("0x1")), GZIP + GZIP, "first"),
        (gzip.compress(result("0x1")), b"", "first"),
        (gzip.compress(result("1" * 2**23)), GZIP, "first"),
        (gzip.compress(result("1" * 2**23))[:-4] + b"\x10\0\0\0", GZIP, "first"),
        (result("0x1"), GZIP, "first"),
        (result("0x1"), b"content-encoding: br\r\n", "first"),
    ],
    ids=["gzip", "truncated", "twice", "undeclared", "bomb", "false size", "not gzip", "brotli"],
)
def test_a_compressed_response_is_cached_if_it_is_intact_gzip(body: bytes, headers: bytes, word: str) -> None:
    kept = answers()
    kept.keep(kept.ask(rpc("eth_chainId")), body, headers=headers)
    assert kept.ask(rpc("eth_chainId")).word == word


@pytest.mark.parametrize(
    ("accepted", "encoding"),
    [
        ("gzip", "gzip"),
        ("br, GZip;q=0.5, zstd", "gzip"),
        ("*", "gzip"),
        ("gzip; q=0.001", "gzip"),
        ("gzip;q=0", "identity"),
        ("*, gzip; q=0.0", "identity"),
        ("deflate, br", "identity"),
        ("notgzip", "identity"),
        ("", "identity"),
    ],
)
def test_nodes_are_asked_for_gzip_only_if_the_client_accepts_it(accepted: str, encoding: str) -> None:
    miss = answers().ask(rpc("eth_chainId"), headers=f"accept-encoding: {accepted}\r\n".encode())
    assert miss.line.split(b"|")[2].decode() == encoding


def test_hits_of_any_size_are_the_nodes_results_with_the_callers_ids_compressed_or_not(seed: int) -> None:
    kept = answers(toml=OPEN)
    random = Random(seed)
    before = faults()
    values = [
        random.randbytes(size // 2).hex() for size in (0, 500, 2044, 2048, 8192, 18_000, 70_000, 400_000)
    ]
    for number, value in enumerate(values):
        kept.keep(kept.ask(rpc("read", number)), result(value), filled=True)
    for _ in range(60):
        numbers = random.choices(range(len(values)), k=random.choice([1, 1, 2, 9]))
        calls = [rpc("read", number, id=f"{random.random()}") for number in numbers]
        expected = [
            {"jsonrpc": "2.0", "id": json.loads(call)["id"], "result": values[number]}
            for call, number in zip(calls, numbers, strict=True)
        ]
        headers = random.choice([b"", ACCEPTS_GZIP])
        hit = kept.ask(batch(*calls) if len(calls) > 1 else calls[0], headers=headers)
        body = kept.read(hit, random.choice([101, 4096, 32_768]))
        size = sum(len(values[number]) for number in numbers)
        if headers and size > 2048:
            assert len(body) < 0.7 * size
        text = gzip.decompress(body) if hit.text.endswith(b"|gzip") else body
        assert json.loads(text) == (expected if len(calls) > 1 else expected[0])
        assert not hit.text.startswith(b"@") or int(hit.text.split(b"|")[1]) == len(text)
    assert faults() == before


def test_a_response_that_is_being_sent_outlives_its_entry_and_slow_clients_hold_bounded_memory() -> None:
    kept = answers(toml=OPEN + "[cache]\nmax_answers = 1\n")
    value = "1" * 8_000_000
    hits = []
    for number in range(14):
        kept.keep(kept.ask(rpc("read", number)), result(value), filled=True)
        hits.append(kept.ask(rpc("read", number)))
    assert [hits[0].word, hits[-1].word] == ["hit", "first"]
    assert json.loads(kept.read(hits[0]))["result"] == value
    kept.now += 61_000  # the other clients have left
    kept.keep(hits[-1], result(value), filled=True)
    assert json.loads(kept.read(kept.ask(rpc("read", 13))))["result"] == value


def test_a_response_beyond_the_buffer_moves_its_kind_of_call_to_the_fill_route_until_one_fits() -> None:
    kept = answers(toml=OPEN)
    large = result("1" * 100_000)
    first, second, third = (kept.ask(rpc("read", 1)) for _ in range(3))
    assert not first.fills
    kept.keep(first, large[:15_000])
    kept.end(first)
    second = kept.again(second)
    third = kept.again(third)
    assert (second.word, second.fills, third.word) == ("first", True, "later")
    kept.keep(second, large, filled=True)
    assert json.loads(kept.read(kept.again(third))) == json.loads(large)
    # The fill route is full, so the leader has used the lane. Waiters must not try one after the other.
    first, second = (kept.ask(rpc("read", 2)) for _ in range(2))
    kept.keep(first, large[:15_000])
    assert (first.fills, kept.again(second).word) == (True, "alone")
    kept.keep(kept.ask(rpc("read", 3)), result("1"), filled=True)
    assert not kept.ask(rpc("read", 4)).fills


HASH = "0x" + "ef" * 32
OTHER_HASH = "0x" + "cd" * 32


@pytest.mark.parametrize(
    ("call", "right", "wrong"),
    [
        (rpc("eth_chainId"), "0xa", "0xaa36a7"),
        (rpc("net_version"), "10", "11155111"),
        (rpc("eth_getBlockByHash", HASH, False), {"hash": "0x" + "EF" * 32}, {"hash": OTHER_HASH}),
        (rpc("eth_getBlockByHash", HASH, False), {"hash": HASH}, []),
        (rpc("eth_getBlockByNumber", "0x5", False), {"number": "0x5"}, {"number": "0x6"}),
        (rpc("eth_getTransactionByBlockHashAndIndex", HASH, "0x0"), {"blockHash": HASH}, {"blockHash": OTHER_HASH}),
        (
            rpc("eth_getTransactionReceipt", HASH),
            {"transactionHash": HASH, "blockNumber": "0x5"},
            {"transactionHash": OTHER_HASH, "blockNumber": "0x6"},
        ),
    ],
)  # fmt: skip
def test_a_result_about_another_chain_block_or_transaction_is_not_shared_and_moves_no_head(
    call: bytes, right: object, wrong: object
) -> None:
    kept = answers()
    kept.trust(chain=10)
    first = kept.ask(call)
    waiter = kept.ask(call)
    kept.keep(first, result(wrong))
    again = kept.ask(call)
    assert (again.word, again.head, kept.again(waiter).word) == ("first", 5, "later")
    kept.keep(again, result(right))
    assert kept.ask(call).json["result"] == right


def test_a_distrusted_nodes_entries_and_head_go_and_those_of_other_nodes_and_pools_stay() -> None:
    kept = answers(toml=OPEN)
    other_pool = answers(toml=OPEN)
    number = rpc("eth_blockNumber")
    for pool, node in ((kept, "1"), (kept, "2"), (other_pool, "2")):
        pool.keep(pool.ask(rpc("read", node)), result(pool.pool), node=node)
    kept.keep(kept.ask(number), result("0x8"), node="2")
    in_flight = kept.ask(rpc("read", "3"))
    kept.trust(distrusted="2,7")
    kept.keep(in_flight, result("x"), node="2")
    kept.keep(kept.ask(number), result("0x9"), node="2")
    assert [kept.ask(rpc("read", node)).word for node in "123"] == ["hit", "first", "first"]
    assert kept.ask(number).head == 5
    assert other_pool.ask(rpc("read", "2")).json["result"] == other_pool.pool
    kept.trust()
    kept.keep(kept.ask(rpc("read", "4")), result("x"), node="2")
    assert kept.ask(rpc("read", "4")).word == "hit"


def test_an_implausible_height_is_not_cached_and_moves_no_head() -> None:
    kept = answers()
    number = rpc("eth_blockNumber")
    kept.probe(5)
    kept.keep(kept.ask(number), result("0xffffffff"))
    again = kept.ask(number)
    assert (again.word, again.head) == ("first", 5)


PRICE = rpc("eth_call", {"to": "0x" + "a" * 40, "data": "0x50d25bcd"}, "latest")


def test_a_state_read_lasts_as_long_as_the_head_except_for_a_client_that_sent_a_transaction() -> None:
    kept = answers()
    kept.keep(kept.ask(PRICE), result("0x1"))
    kept.now += 11_000
    kept.write("writer")
    assert [kept.ask(PRICE).word, kept.ask(PRICE, client="writer").word] == ["hit", "alone"]
    receipt = {"transactionHash": HASH, "blockNumber": "0x6"}
    kept.keep(kept.ask(rpc("eth_getTransactionReceipt", HASH), client="other"), result(receipt))
    assert kept.ask(PRICE).word == "first"


def test_new_clients_share_the_head_as_soon_as_responses_show_that_all_nodes_have_it() -> None:
    kept = answers()
    number = rpc("eth_blockNumber")
    kept.see(5, level=False, affine=True)
    kept.probe(5, 4)
    words = []
    for client, node in zip("abcd", "1211", strict=True):
        lookup = kept.ask(number, client=client)
        words.append(lookup.word)
        kept.keep(lookup, result("0x6"), node=node)
    assert words == ["first", "first", "first", "hit"]


def test_a_state_read_is_cached_only_from_a_node_that_had_the_head_when_it_arrived() -> None:
    kept = answers()
    kept.see(6, level=False)
    kept.probe(6, 5)
    kept.keep(kept.ask(PRICE), result("old"), node="2")
    early = kept.ask(PRICE)
    kept.now += 5
    kept.probe(6, 6)
    kept.keep(early, result("old"), node="2")
    late = kept.ask(PRICE)
    kept.keep(late, result("new"), node="2")
    assert [early.word, late.word, kept.ask(PRICE).json["result"]] == ["first", "first", "new"]


def written(random: Random) -> tuple[bytes, str, Any]:
    """A call in one of many spellings, what it asks for, and its id."""
    id = random.choice([1, 7, 2**60, "7", "a-b", "!", "x,y", "", None, 1.5, '"id":7', "ü", "|"])
    value = random.choice(
        [1, "7", "latest", "pending", {"id": 7}, [1, 7], "a b", "ab", "\\", True, "|", "\x7f"]
    )
    params = random.choice([[], [value], [value, value], [[value]]])
    members = [("jsonrpc", "2.0"), ("id", id), ("method", "read"), ("params", params)]
    if not params and random.random() < 0.5:
        members.pop()
    random.shuffle(members)
    comma, colon = random.choice([(",", ":"), (", ", ": "), (" ,", " : "), (",\n", ":")])
    text = json.dumps(dict(members), separators=(comma, colon), ensure_ascii=random.random() < 0.5)
    return text.encode(), json.dumps(params), id


def test_whoever_asks_gets_the_answer_to_the_own_question_with_the_own_id(seed: int) -> None:
    kept = answers(toml=OPEN)
    random = Random(seed)
    hits = 0
    for _ in range(3000):
        calls = [written(random) for _ in range(random.choice([1, 1, 2, 5]))]
        several = len(calls) > 1 or random.random() < 0.2
        lookup = kept.ask(batch(*(text for text, _, _ in calls)) if several else calls[0][0])
        said = [{"jsonrpc": "2.0", "id": id, "result": asked} for _, asked, id in calls]
        if lookup.word == "hit":
            hits += 1
            assert lookup.json == (said if several else said[0])
        elif lookup.word:
            random.shuffle(said)
            kept.keep(lookup, json.dumps(said if several else said[0]).encode())
    assert hits > 1000


def test_equal_calls_wait_for_the_first_and_one_takes_the_turn_of_a_client_that_left() -> None:
    kept = answers()
    call = rpc("eth_chainId")
    first, second, third = (kept.ask(call) for _ in range(3))
    assert [each.word for each in (first, second, third)] == ["first", "later", "later"]
    assert kept.again(second).word == "later"
    kept.end(first, left=True)
    second = kept.again(second)
    third = kept.again(third)
    assert [second.word, third.word] == ["first", "later"]
    # Both see that it is gone, and one of them asks.
    third, fourth = kept.again(third, gone=True), kept.again(third, gone=True)
    assert [third.word, fourth.word] == ["first", "later"]
    kept.end(first)  # no longer its turn
    assert kept.again(fourth).word == "later"
    kept.keep(third, result("0x1"))
    assert kept.again(fourth).json == {"jsonrpc": "2.0", "id": 1, "result": "0x1"}


def test_who_waits_for_an_answer_that_is_not_kept_asks_a_node() -> None:
    kept = answers()
    call = rpc("eth_chainId")
    first = kept.ask(call)
    later = kept.ask(call)
    kept.keep(first, b"busy")
    assert kept.again(later).word == "alone"
    first = kept.ask(call)
    later = kept.ask(call)
    kept.end(first)
    assert kept.again(later).word == "alone"


def test_an_answer_of_the_head_ends_with_it_and_another_chain_ends_all() -> None:
    kept = answers()
    number = rpc("eth_blockNumber")
    chain = rpc("eth_chainId")

    def words() -> list[str]:
        """What is said of two equal calls each, when nodes are at block 6."""
        found = []
        for call, said in ((number, "0x6"), (chain, "0x1")):
            lookup = kept.ask(call)
            found.append(lookup.word)
            if lookup.word != "hit":
                kept.keep(lookup, result(said))
            lookup = kept.ask(call)
            kept.end(lookup)
            found.append(lookup.word)
        return found

    assert words() == ["first", "hit", "first", "hit"]
    kept.see(6)
    assert words() == ["hit", "hit", "hit", "hit"]  # the head has been returned before
    kept.see(7)
    assert words() == ["first", "first", "hit", "hit"]  # the node is behind
    kept.see(6, generation=2)
    assert words() == ["first", "hit", "first", "hit"]


def test_the_cached_head_is_never_older_than_one_that_any_client_has_seen() -> None:
    kept = answers()
    number = rpc("eth_blockNumber")
    kept.keep(kept.ask(number), result("0x5"))
    assert kept.ask(number).word == "hit"
    own = kept.ask(number, headers=OWN)
    assert own.word == "own"
    kept.keep(own, result("0x6"))
    lookup = kept.ask(number)
    assert lookup.word == "first"
    later = kept.ask(number)
    kept.announce(7)
    kept.keep(lookup, result("0x6"))  # a request from before may still get it
    assert [kept.again(later).word, kept.ask(number).word] == ["hit", "first"]
    kept.see(5)  # what nodegate saw is older than what clients know
    assert kept.ask(number, headers=OWN).head == 7
    kept.announce(5000)
    kept.see(5)  # a node made its height up
    assert kept.ask(number, headers=OWN).head == 5


def test_who_sent_a_transaction_asks_a_node_and_all_get_what_it_says() -> None:
    kept = answers()
    number = rpc("eth_blockNumber")
    kept.keep(kept.ask(number), result("0x5"))
    chain = rpc("eth_chainId")
    kept.keep(kept.ask(chain), result("0x1"))
    kept.write()
    assert [kept.ask(call).word for call in (number, batch(number, chain), chain)] == [
        "alone",
        "alone",
        "hit",
    ]
    assert kept.ask(number, client="192.0.2.2").word == "hit"
    kept.keep(kept.ask(number), result("0x6"))
    assert kept.ask(number, client="192.0.2.2").json["result"] == "0x6"
    kept.now += 60_000
    assert kept.ask(batch(number, chain)).word == "alone"  # its time is over
    kept.keep(kept.ask(number), result("0x6"))
    assert kept.ask(number).word == "hit"


def test_a_batch_is_divided_for_its_answers_where_calls_are_paid_for() -> None:
    kept = answers()
    chain = rpc("eth_chainId")
    number = rpc("eth_blockNumber", id=2)
    balance = rpc("eth_getBalance", "0x" + "1" * 40, "latest", id=3)
    pending = rpc("eth_getTransactionCount", "0x" + "1" * 40, "pending", id=4)
    assert kept.divide(batch(chain, balance), mixed=True) == ""
    kept.see(5, paid=True)
    assert kept.divide(batch(chain, balance), mixed=True) == "00"  # so that the first one is kept
    assert kept.divide(batch(chain, number), mixed=False) == ""
    kept.keep(kept.ask(chain), result("0x1"))
    assert kept.divide(batch(pending, chain, balance, chain), mixed=True) == "0101"
    assert kept.divide(batch(chain, number), mixed=False) == "10"
    assert kept.divide(batch(chain, chain), mixed=False) == ""  # all are answered as they are
    assert kept.divide(batch(chain, balance), mixed=True, headers=OWN) == ""
    kept.write()
    assert kept.divide(batch(chain, balance), mixed=True) == ""
    assert kept.divide(batch(chain, balance), mixed=True, client="192.0.2.2") == "10"


def test_clients_get_the_head_of_their_own_node_and_new_ones_what_all_nodes_know() -> None:
    kept = answers()
    number = rpc("eth_blockNumber")
    kept.see(5, affine=True)
    kept.keep(kept.ask(number, near="0"), result("0x5"), node="2")
    assert [kept.ask(number, near=near).word for near in ("0", "2", "3")] == ["hit", "hit", "first"]
    kept.write("w")
    kept.keep(
        kept.ask(number, near="0", client="w"), result("0x6"), node="2"
    )  # not all nodes know that block yet
    assert [kept.ask(number, near=near).word for near in ("2", "0")] == ["hit", "first"]
    kept.see(6, level=False, affine=True)
    mine = kept.ask(number, near="0", client="a")
    kept.keep(mine, result("0x6"), node="3")
    assert [kept.ask(number, near="0", client=who).word for who in ("a", "b")] == ["hit", "first"]
    assert kept.ask(number, near="3").word == "hit"


def test_an_answer_ends_after_its_time_or_a_block_and_an_old_one_is_given_while_a_node_is_asked() -> None:
    kept = answers()
    price = rpc("eth_gasPrice")
    chain = rpc("eth_chainId")
    kept.see(5, block=250)
    for call in (price, chain):
        kept.keep(kept.ask(call), result("0x1"))
    kept.now += 249
    assert kept.ask(price).word == "hit"
    kept.now += 1
    assert kept.ask(price).word == "first"
    kept.now += 60_000
    assert [kept.ask(chain).word for _ in range(3)] == ["first", "stale", "stale"]
    kept.now += 60_000
    assert kept.ask(chain).word == "later"


def test_what_is_kept_has_a_bound_and_what_nobody_asks_for_goes_first() -> None:
    kept = answers(toml=OPEN + "[cache]\nmax_answers = 3\nmax_bytes = 1000\n")

    def read(number: int, size: int = 1) -> str:
        lookup = kept.ask(rpc("read", number))
        if lookup.word == "first":
            kept.keep(lookup, result("1" * size))
        return lookup.word

    assert [read(number) for number in (1, 2, 3, 1, 4, 1, 2)] == ["first"] * 3 + [
        "hit",
        "first",
        "hit",
        "first",
    ]
    assert [read(5, 2000), read(5, 2000), read(1)] == ["first", "first", "hit"]
    assert [read(6, 975), read(6), read(1)] == ["first", "hit", "first"]


def test_answers_are_deleted_by_method_and_text_and_all_of_them_also_on_their_way() -> None:
    kept = answers()
    hash = "0x" + "aB" * 32
    calls = {"eth_chainId": rpc("eth_chainId"), "eth_getBlockByHash": rpc("eth_getBlockByHash", hash, False)}
    for call in calls.values():
        kept.keep(kept.ask(call), result({"hash": hash}))
    assert kept.forget("eth_chainId", "0xab") == 0
    assert kept.forget("eth_getBlockByHash", "0xABab") == 1
    on_its_way = kept.ask(calls["eth_getBlockByHash"])
    assert [kept.ask(call).word for call in calls.values()] == ["hit", "later"]
    assert kept.forget() >= 1
    kept.keep(on_its_way, result({"hash": hash}))
    assert [kept.ask(call).word for call in calls.values()] == ["first", "first"]


def cut(random: Random, text: bytes) -> bytes:
    """The text with a piece that is missing, doubled or another one."""
    first, last = sorted(random.randrange(len(text) + 1) for _ in range(2))
    piece = random.choice([b"", text[first:last] * 2, b'"', b"[", b"}", b"\0", b"\\", b"\xff", b"|", b"\n"])
    return text[:first] + piece + text[last:]


def test_whatever_is_asked_or_said_no_fault_ends_the_work(seed: int) -> None:
    random = Random(seed)
    kinds = [answers(toml=OPEN), answers("iri")]
    before = faults()
    for _ in range(3000):
        kept = random.choice(kinds)
        body = (
            batch(*(written(random)[0] for _ in range(random.randrange(4))))
            if kept is kinds[0]
            else b'{"command":"getNodeInfo"}'
        )
        lookup = kept.ask(cut(random, body), near=random.choice(["", "0", "1"]))
        said = cut(random, batch(result([1, {"a": None}]), result("x", id="7")))
        kept.keep(lookup._replace(line=cut(random, lookup.line)) if random.random() < 0.3 else lookup, said)
        kept.keep(lookup, cut(random, gzip.compress(said)), headers=GZIP)
        kept.again(lookup._replace(line=cut(random, lookup.line)), gone=random.random() < 0.5)
        kept.end(lookup)
    assert faults() == before
