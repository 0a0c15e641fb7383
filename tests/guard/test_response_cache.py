"""The guard's response cache: each entry serves only its own request, and only while it is valid."""

from __future__ import annotations

import gzip
import json
from functools import lru_cache
from random import Random
from typing import Any

import pytest

from guard.policies import shipped
from guard.response_cache import Lookup, ResponseCache, faults
from nodegate.base.documents import parse
from nodegate.kinds.policies import load_policy
from nodegate.policy.values import Policy

OPEN = 'default = "allow"\n[methods.read]\ncache = 60\nfinal = true\nunknown_args = "allow"\n'
"""A method whose responses never expire, whatever its parameters."""

READ = b'{"jsonrpc":"2.0","id":7,"method":"read","params":[]}'


OWN = b"cache-control: No-Cache\r\n"
"""With this a client gets what a node says."""


@lru_cache(maxsize=16)
def policy_with(kind: str, toml: str) -> Policy:
    return load_policy(kind, parse(toml, file="policy.toml")).policy if toml else shipped(kind)


def new_cache(kind: str = "evm", toml: str = "") -> ResponseCache:
    """Those under the shipped policy with `toml` over it, of a pool whose nodes are at block 5."""
    made = ResponseCache(policy_with(kind, toml))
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
def test_only_a_complete_successful_response_to_the_call_is_cached(said: bytes, given: str | None) -> None:
    cache = new_cache(toml=OPEN)
    first = cache.ask(READ)
    assert first.word == "first"
    cache.keep(first, said)
    found = cache.ask(READ.replace(b"7", b'"x"'))
    if given is None:
        assert found.word == "first"
    else:
        assert found.text.decode() == '{"jsonrpc":"2.0","id":"x","result":' + given + "}"


def test_a_command_is_answered_by_the_whole_text_unless_the_node_does_not_know() -> None:
    cache = new_cache("iri")
    info = b'{"command": "getNodeInfo"}'
    height = b'"latestSolidSubtangleMilestoneIndex": 5'
    for said in (
        b'{"error":"busy"}',
        b'{"exception":"x"}',
        b'{"a":"%s", %s}' % (b"9" * 2673, height),
        b'{"a":1',
        b"{}",
    ):
        cache.keep(cache.ask(info), said)
        assert cache.ask(info).word == "first", said
    cache.keep(cache.ask(info), b'{"appName": "IRI", %s}' % height)
    assert cache.ask(b'{"command":"getNodeInfo"}').json == {
        "appName": "IRI",
        "latestSolidSubtangleMilestoneIndex": 5,
    }


def test_a_rest_response_is_shared_by_requests_with_the_same_host_and_representation() -> None:
    cache = new_cache("hornet", "[methods.treasury]\ncache = 60\n")

    def ask(headers: bytes, path: str = "/api/core/v2/treasury") -> Lookup:
        return cache.ask(b"", headers=headers, method="treasury", path=path)

    headers = b"host: a\r\naccept: */*\r\nuser-agent: x\r\n\r\n"
    typed = b"content-type: application/json; charset=UTF-8\r\n"
    for said in (
        b"content-type: text/plain\r\n",
        b"date: x\r\n",
        typed + b"set-cookie: a=b\r\n",
        typed + b"vary: cookie\r\n",
    ):
        cache.keep(ask(headers), b"[]", headers=said)
        assert ask(headers).word == "first", said
    cache.keep(ask(headers), b'[{"amount": "1"}]', headers=typed + b"vary: Origin\r\ndate: x\r\n")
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
    cache = new_cache()
    cache.keep(cache.ask(rpc("eth_chainId")), body, headers=headers)
    assert cache.ask(rpc("eth_chainId")).word == word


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
def test_gzip_is_requested_from_nodes_only_if_the_client_accepts_it(accepted: str, encoding: str) -> None:
    miss = new_cache().ask(rpc("eth_chainId"), headers=f"accept-encoding: {accepted}\r\n".encode())
    assert miss.line.split(b"|")[2].decode() == encoding


def test_hits_of_any_size_are_the_nodes_results_with_the_callers_ids_compressed_or_not(seed: int) -> None:
    cache = new_cache(toml=OPEN)
    random = Random(seed)
    before = faults()
    values = [
        random.randbytes(size // 2).hex() for size in (0, 500, 2044, 2048, 8192, 18_000, 70_000, 400_000)
    ]
    for number, value in enumerate(values):
        cache.keep(cache.ask(rpc("read", number)), result(value), filled=True)
    for _ in range(60):
        numbers = random.choices(range(len(values)), k=random.choice([1, 1, 2, 9]))
        calls = [rpc("read", number, id=f"{random.random()}") for number in numbers]
        expected = [
            {"jsonrpc": "2.0", "id": json.loads(call)["id"], "result": values[number]}
            for call, number in zip(calls, numbers, strict=True)
        ]
        headers = random.choice([b"", ACCEPTS_GZIP])
        hit = cache.ask(batch(*calls) if len(calls) > 1 else calls[0], headers=headers)
        body = cache.read(hit, random.choice([101, 4096, 32_768]))
        size = sum(len(values[number]) for number in numbers)
        if headers and size > 2048:
            assert len(body) < 0.7 * size
        text = gzip.decompress(body) if hit.text.endswith(b"|gzip") else body
        assert json.loads(text) == (expected if len(calls) > 1 else expected[0])
        assert not hit.text.startswith(b"@") or int(hit.text.split(b"|")[1]) == len(text)
    assert faults() == before


def test_a_response_that_is_being_sent_outlives_its_entry_and_slow_clients_hold_bounded_memory() -> None:
    cache = new_cache(toml=OPEN + "[cache]\nmax_answers = 1\n")
    value = "1" * 8_000_000
    hits = []
    for number in range(14):
        cache.keep(cache.ask(rpc("read", number)), result(value), filled=True)
        hits.append(cache.ask(rpc("read", number)))
    assert [hits[0].word, hits[-1].word] == ["hit", "first"]
    assert json.loads(cache.read(hits[0]))["result"] == value
    cache.now += 61_000  # the other clients have left
    cache.keep(hits[-1], result(value), filled=True)
    assert json.loads(cache.read(cache.ask(rpc("read", 13))))["result"] == value


def test_a_response_beyond_the_buffer_moves_its_kind_of_call_to_the_fill_route_until_one_fits() -> None:
    cache = new_cache(toml=OPEN)
    large = result("1" * 100_000)
    first, second, third = (cache.ask(rpc("read", 1)) for _ in range(3))
    assert not first.fills
    cache.keep(first, large[:15_000])
    cache.end(first)
    second = cache.again(second)
    third = cache.again(third)
    assert (second.word, second.fills, third.word) == ("first", True, "later")
    cache.keep(second, large, filled=True)
    assert json.loads(cache.read(cache.again(third))) == json.loads(large)
    # The fill route is full, so the leader has used the lane. Waiters must not try one after the other.
    first, second = (cache.ask(rpc("read", 2)) for _ in range(2))
    cache.keep(first, large[:15_000])
    assert (first.fills, cache.again(second).word) == (True, "alone")
    cache.keep(cache.ask(rpc("read", 3)), result("1"), filled=True)
    assert not cache.ask(rpc("read", 4)).fills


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
    cache = new_cache()
    cache.trust(chain=10)
    first = cache.ask(call)
    waiter = cache.ask(call)
    cache.keep(first, result(wrong))
    again = cache.ask(call)
    assert (again.word, again.head, cache.again(waiter).word) == ("first", 5, "later")
    cache.keep(again, result(right))
    assert cache.ask(call).json["result"] == right


def test_a_distrusted_nodes_entries_and_head_go_and_those_of_other_nodes_and_pools_stay() -> None:
    cache = new_cache(toml=OPEN)
    other_pool = new_cache(toml=OPEN)
    number = rpc("eth_blockNumber")
    for pool, node in ((cache, "1"), (cache, "2"), (other_pool, "2")):
        pool.keep(pool.ask(rpc("read", node)), result(pool.pool), node=node)
    cache.keep(cache.ask(number), result("0x8"), node="2")
    in_flight = cache.ask(rpc("read", "3"))
    cache.trust(distrusted="2,7")
    cache.keep(in_flight, result("x"), node="2")
    cache.keep(cache.ask(number), result("0x9"), node="2")
    assert [cache.ask(rpc("read", node)).word for node in "123"] == ["hit", "first", "first"]
    assert cache.ask(number).head == 5
    assert other_pool.ask(rpc("read", "2")).json["result"] == other_pool.pool
    cache.trust()
    cache.keep(cache.ask(rpc("read", "4")), result("x"), node="2")
    assert cache.ask(rpc("read", "4")).word == "hit"


def test_an_implausible_height_is_not_cached_and_moves_no_head() -> None:
    cache = new_cache()
    number = rpc("eth_blockNumber")
    cache.probe(5)
    cache.keep(cache.ask(number), result("0xffffffff"))
    again = cache.ask(number)
    assert (again.word, again.head) == ("first", 5)


PRICE = rpc("eth_call", {"to": "0x" + "a" * 40, "data": "0x50d25bcd"}, "latest")


def test_a_state_read_lasts_as_long_as_the_head_except_for_a_client_that_sent_a_transaction() -> None:
    cache = new_cache()
    cache.probe(5)
    cache.keep(cache.ask(rpc("eth_blockNumber")), result("0x5"))
    cache.now += 10
    cache.keep(cache.ask(PRICE), result("0x1"))
    cache.now += 11_000
    cache.keep(cache.ask(rpc("eth_blockNumber")), result("0x5"))
    cache.now += 100
    cache.write("writer")
    assert [cache.ask(PRICE).word, cache.ask(PRICE, client="writer").word] == ["hit", "alone"]
    receipt = {"transactionHash": HASH, "blockNumber": "0x6"}
    cache.keep(cache.ask(rpc("eth_getTransactionReceipt", HASH), client="other"), result(receipt))
    assert cache.ask(PRICE).word == "first"


def test_a_state_read_is_at_most_half_a_second_behind_its_node() -> None:
    cache = new_cache()
    cache.probe(5)
    cache.now += 10
    cache.keep(cache.ask(PRICE), result("0x1"))
    cache.now += 499
    assert cache.ask(PRICE).word == "hit"
    cache.now += 1
    assert cache.ask(PRICE).word == "first"


@pytest.mark.parametrize(("heights", "word"), [((5,), "hit"), ((5, 5), "first")])
def test_clients_without_a_node_share_entries_only_in_a_pool_of_one(
    heights: tuple[int, ...], word: str
) -> None:
    cache = new_cache()
    cache.see(5, affine=True)
    cache.probe(*heights)
    cache.keep(cache.ask(rpc("eth_blockNumber"), client="a"), result("0x5"))
    assert cache.ask(rpc("eth_blockNumber"), client="b").word == word


@pytest.mark.parametrize("name", ["authorization", "cookie", "x-auth-token", "apikey", "x-client-secret"])
def test_a_header_that_looks_like_a_credential_bypasses_the_cache(name: str) -> None:
    cache = new_cache()
    number = rpc("eth_blockNumber")
    cache.keep(cache.ask(number), result("0x5"))
    assert cache.ask(number, headers=f"x-note: {name}\r\nx-api-key: 1\r\n".encode()).word == "hit"
    assert cache.ask(number, headers=f"accept: */*\r\n{name}: 1\r\n".encode()).word == "own"


def test_a_state_read_is_cached_only_from_a_node_that_had_the_head_when_it_arrived() -> None:
    cache = new_cache()
    cache.see(6, level=False)
    cache.probe(6, 5)
    cache.keep(cache.ask(PRICE), result("old"), node="2")
    early = cache.ask(PRICE)
    cache.now += 5
    cache.probe(6, 6)
    cache.keep(early, result("old"), node="2")
    late = cache.ask(PRICE)
    cache.keep(late, result("new"), node="2")
    assert [early.word, late.word, cache.ask(PRICE).json["result"]] == ["first", "first", "new"]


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


def test_every_client_gets_the_response_to_its_own_call_with_its_own_id(seed: int) -> None:
    cache = new_cache(toml=OPEN)
    random = Random(seed)
    hits = 0
    for _ in range(3000):
        calls = [written(random) for _ in range(random.choice([1, 1, 2, 5]))]
        several = len(calls) > 1 or random.random() < 0.2
        lookup = cache.ask(batch(*(text for text, _, _ in calls)) if several else calls[0][0])
        said = [{"jsonrpc": "2.0", "id": id, "result": asked} for _, asked, id in calls]
        if lookup.word == "hit":
            hits += 1
            assert lookup.json == (said if several else said[0])
        elif lookup.word:
            random.shuffle(said)
            cache.keep(lookup, json.dumps(said if several else said[0]).encode())
    assert hits > 1000


def test_equal_calls_wait_for_the_first_and_one_takes_the_turn_of_a_client_that_left() -> None:
    cache = new_cache()
    call = rpc("eth_chainId")
    first, second, third = (cache.ask(call) for _ in range(3))
    assert [each.word for each in (first, second, third)] == ["first", "later", "later"]
    assert cache.again(second).word == "later"
    cache.end(first, left=True)
    second = cache.again(second)
    third = cache.again(third)
    assert [second.word, third.word] == ["first", "later"]
    # Both see that it is gone, and one of them asks.
    third, fourth = cache.again(third, gone=True), cache.again(third, gone=True)
    assert [third.word, fourth.word] == ["first", "later"]
    cache.end(first)  # no longer its turn
    assert cache.again(fourth).word == "later"
    cache.keep(third, result("0x1"))
    assert cache.again(fourth).json == {"jsonrpc": "2.0", "id": 1, "result": "0x1"}


def test_a_coalesced_request_goes_to_a_node_if_the_response_is_not_cacheable() -> None:
    cache = new_cache()
    call = rpc("eth_chainId")
    first = cache.ask(call)
    later = cache.ask(call)
    cache.keep(first, b"busy")
    assert cache.again(later).word == "alone"
    first = cache.ask(call)
    later = cache.ask(call)
    cache.end(first)
    assert cache.again(later).word == "alone"


def sticky_cache() -> ResponseCache:
    cache = new_cache()
    cache.see(5, affine=True)
    cache.probe(5)
    return cache


def read_other_state(cache: ResponseCache, client: str) -> None:
    """The client gets a response that may be from a block which the gateway has not seen."""
    lookup = cache.ask(rpc("eth_getBalance", "0x" + "b" * 40, "latest"), near="1", client=client)
    cache.keep(lookup, result("0x2"))


def test_a_call_does_not_wait_for_a_response_that_its_client_may_not_get() -> None:
    cache = sticky_cache()
    leader = cache.ask(PRICE, near="1", client="leader")
    read_other_state(cache, "reader")
    alone = cache.ask(PRICE, near="1", client="reader")
    waiter = cache.ask(PRICE, near="1", client="waiter")
    assert [leader.word, alone.word, waiter.word] == ["first", "alone", "later"]
    cache.end(alone)
    assert cache.again(waiter).word == "later"


def test_a_waiter_gets_the_leaders_response_although_its_client_has_read_other_state_meanwhile() -> None:
    cache = sticky_cache()
    leader = cache.ask(PRICE, near="1", client="leader")
    waiter = cache.ask(PRICE, near="1", client="reader")
    read_other_state(cache, "reader")
    cache.keep(leader, result("0x1"))
    assert cache.again(waiter).json["result"] == "0x1"
    assert cache.ask(PRICE, near="1", client="reader").word == "first"


def test_a_new_head_invalidates_head_entries_and_a_new_chain_invalidates_all() -> None:
    cache = new_cache()
    number = rpc("eth_blockNumber")
    chain = rpc("eth_chainId")

    def words() -> list[str]:
        """The cache outcomes of two identical calls per method, with the nodes at block 6."""
        found = []
        for call, said in ((number, "0x6"), (chain, "0x1")):
            lookup = cache.ask(call)
            found.append(lookup.word)
            if lookup.word != "hit":
                cache.keep(lookup, result(said))
            lookup = cache.ask(call)
            cache.end(lookup)
            found.append(lookup.word)
        return found

    assert words() == ["first", "hit", "first", "hit"]
    cache.see(6)
    assert words() == ["hit", "hit", "hit", "hit"]  # the head has been returned before
    cache.see(7)
    assert words() == ["first", "first", "hit", "hit"]  # the node is behind
    cache.see(6, generation=2)
    assert words() == ["first", "hit", "first", "hit"]


def test_the_cached_head_is_never_older_than_one_that_any_client_has_seen() -> None:
    cache = new_cache()
    number = rpc("eth_blockNumber")
    cache.keep(cache.ask(number), result("0x5"))
    assert cache.ask(number).word == "hit"
    own = cache.ask(number, headers=OWN)
    assert own.word == "own"
    cache.keep(own, result("0x6"))
    lookup = cache.ask(number)
    assert lookup.word == "first"
    later = cache.ask(number)
    cache.announce(7)
    cache.keep(lookup, result("0x6"))  # a request from before may still get it
    assert [cache.again(later).word, cache.ask(number).word] == ["hit", "first"]
    cache.see(5)  # what nodegate saw is older than what clients know
    assert cache.ask(number, headers=OWN).head == 7
    cache.announce(5000)
    cache.see(5)  # a node made its height up
    assert cache.ask(number, headers=OWN).head == 5


def test_a_transactions_sender_bypasses_the_cache_and_its_response_refreshes_it_for_all() -> None:
    cache = new_cache()
    number = rpc("eth_blockNumber")
    cache.keep(cache.ask(number), result("0x5"))
    chain = rpc("eth_chainId")
    cache.keep(cache.ask(chain), result("0x1"))
    cache.write()
    assert [cache.ask(call).word for call in (number, batch(number, chain), chain)] == [
        "alone",
        "alone",
        "hit",
    ]
    assert cache.ask(number, client="192.0.2.2").word == "hit"
    cache.keep(cache.ask(number), result("0x6"))
    assert cache.ask(number, client="192.0.2.2").json["result"] == "0x6"
    cache.now += 60_000
    assert cache.ask(batch(number, chain)).word == "alone"  # its time is over
    cache.keep(cache.ask(number), result("0x6"))
    assert cache.ask(number).word == "hit"


def test_a_batch_is_split_for_its_cache_hits_where_calls_are_paid_for() -> None:
    cache = new_cache()
    chain = rpc("eth_chainId")
    number = rpc("eth_blockNumber", id=2)
    balance = rpc("eth_getBalance", "0x" + "1" * 40, "latest", id=3)
    pending = rpc("eth_getTransactionCount", "0x" + "1" * 40, "pending", id=4)
    assert cache.divide(batch(chain, balance), mixed=True) == ""
    cache.see(5, paid=True)
    assert cache.divide(batch(chain, balance), mixed=True) == "00"  # so that the first one is kept
    assert cache.divide(batch(chain, number), mixed=False) == ""
    cache.keep(cache.ask(chain), result("0x1"))
    assert cache.divide(batch(pending, chain, balance, chain), mixed=True) == "0101"
    assert cache.divide(batch(chain, number), mixed=False) == "10"
    assert cache.divide(batch(chain, chain), mixed=False) == ""  # all are answered as they are
    assert cache.divide(batch(chain, balance), mixed=True, headers=OWN) == ""
    cache.write()
    assert cache.divide(batch(chain, balance), mixed=True) == ""
    assert cache.divide(batch(chain, balance), mixed=True, client="192.0.2.2") == "10"


def test_clients_get_only_their_own_nodes_head() -> None:
    cache = new_cache()
    number = rpc("eth_blockNumber")
    cache.see(5, affine=True)
    cache.keep(cache.ask(number, near="0"), result("0x5"), node="2")
    assert [cache.ask(number, near=near).word for near in ("0", "2", "3")] == ["hit", "hit", "first"]
    assert cache.ask(number, near="0", client="192.0.2.2").word == "first"


def test_an_entry_expires_by_time_or_block_and_is_served_stale_during_revalidation() -> None:
    cache = new_cache()
    price = rpc("eth_gasPrice")
    chain = rpc("eth_chainId")
    cache.see(5, block=250)
    for call in (price, chain):
        cache.keep(cache.ask(call), result("0x1"))
    cache.now += 249
    assert cache.ask(price).word == "hit"
    cache.now += 1
    assert cache.ask(price).word == "first"
    cache.now += 60_000
    assert [cache.ask(chain).word for _ in range(3)] == ["first", "stale", "stale"]
    cache.now += 60_000
    assert cache.ask(chain).word == "later"


def test_the_cache_is_bounded_and_evicts_unused_entries_first() -> None:
    cache = new_cache(toml=OPEN + "[cache]\nmax_answers = 3\nmax_bytes = 1000\n")

    def read(number: int, size: int = 1) -> str:
        lookup = cache.ask(rpc("read", number))
        if lookup.word == "first":
            cache.keep(lookup, result("1" * size))
        return lookup.word

    assert [read(number) for number in (1, 2, 3, 1, 4, 1, 2)] == ["first"] * 3 + [
        "hit",
        "first",
        "hit",
        "first",
    ]
    assert [read(5, 2000), read(5, 2000), read(1)] == ["first", "first", "hit"]
    assert [read(6, 975), read(6), read(1)] == ["first", "hit", "first"]


def test_entries_are_purged_by_method_or_text_and_a_full_purge_includes_those_in_flight() -> None:
    cache = new_cache()
    hash = "0x" + "aB" * 32
    calls = {"eth_chainId": rpc("eth_chainId"), "eth_getBlockByHash": rpc("eth_getBlockByHash", hash, False)}
    for call in calls.values():
        cache.keep(cache.ask(call), result({"hash": hash}))
    assert cache.forget("eth_chainId", "0xab") == 0
    assert cache.forget("eth_getBlockByHash", "0xABab") == 1
    on_its_way = cache.ask(calls["eth_getBlockByHash"])
    assert [cache.ask(call).word for call in calls.values()] == ["hit", "later"]
    assert cache.forget() >= 1
    cache.keep(on_its_way, result({"hash": hash}))
    assert [cache.ask(call).word for call in calls.values()] == ["first", "first"]


def cut(random: Random, text: bytes) -> bytes:
    """The text with a piece that is missing, doubled or another one."""
    first, last = sorted(random.randrange(len(text) + 1) for _ in range(2))
    piece = random.choice([b"", text[first:last] * 2, b'"', b"[", b"}", b"\0", b"\\", b"\xff", b"|", b"\n"])
    return text[:first] + piece + text[last:]


def test_no_request_or_response_makes_the_cache_panic(seed: int) -> None:
    random = Random(seed)
    kinds = [new_cache(toml=OPEN), new_cache("iri")]
    before = faults()
    for _ in range(3000):
        cache = random.choice(kinds)
        body = (
            batch(*(written(random)[0] for _ in range(random.randrange(4))))
            if cache is kinds[0]
            else b'{"command":"getNodeInfo"}'
        )
        lookup = cache.ask(cut(random, body), near=random.choice(["", "0", "1"]))
        said = cut(random, batch(result([1, {"a": None}]), result("x", id="7")))
        cache.keep(lookup._replace(line=cut(random, lookup.line)) if random.random() < 0.3 else lookup, said)
        cache.keep(lookup, cut(random, gzip.compress(said)), headers=GZIP)
        cache.again(lookup._replace(line=cut(random, lookup.line)), gone=random.random() < 0.5)
        cache.end(lookup)
    assert faults() == before
