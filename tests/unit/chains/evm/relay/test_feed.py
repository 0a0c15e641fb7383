"""Subscribers and filters get what they have asked for."""

from __future__ import annotations

import json
from typing import Any

import pytest

from nodegate.chains.evm.relay.feed import MAX_FILTER_ITEMS, Feed, Filter, Subscription
from nodegate.chains.evm.topics import LogFilter, Topic, parse_topic, subscription_id
from nodegate.errors import Malformed
from nodegate.relay.jsonrpc import to_bytes

ONE = "0x" + "aA" * 20
TWO = "0x" + "bb" * 20
A, B, C = ("0x" + digit * 64 for digit in "abc")


class Client:
    def __init__(self) -> None:
        self.frames: list[tuple[str, bytes]] = []

    def wish(self, topic: Topic, name: str = "0x1") -> Subscription:
        return Subscription(id=name, topic=topic, notify=self.notify)

    def notify(self, subscription: str, frame: bytes) -> None:
        self.frames.append((subscription, frame))


def log(address: str, *topics: str) -> dict[str, Any]:
    return {"address": address, "topics": list(topics), "data": "0x"}


@pytest.mark.parametrize(
    ("criteria", "taken"),
    [
        (None, "1234"),
        ({"address": ONE.lower()}, "123"),
        ({"address": [ONE, TWO]}, "1234"),
        ({"topics": [A]}, "234"),
        ({"topics": [None, B]}, "3"),
        ({"topics": [[A, C], [B, C]]}, "3"),
        ({"topics": [None, None]}, "3"),
        ({"address": TWO, "topics": [A]}, "4"),
    ],
)
def test_logs_are_chosen_by_address_and_topics(criteria: object, taken: str) -> None:
    feed = Feed()
    client = Client()
    feed.add(client.wish(parse_topic(["logs", criteria])))
    for number, each in enumerate((log(ONE), log(ONE, A), log(ONE, A, B), log(TWO, A)), start=1):
        feed.publish_log({**each, "logIndex": str(number)})
    logs = [json.loads(frame[2 if frame[1] < 126 else 4 :])["params"]["result"] for _, frame in client.frames]
    assert "".join(each["logIndex"] for each in logs) == taken


@pytest.mark.parametrize("contract", [None, ONE])
def test_a_log_is_tried_on_few_of_the_filters_of_many_wallets(
    contract: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    feed = Feed()
    client = Client()
    tried = []
    takes = LogFilter.matches
    monkeypatch.setattr(
        LogFilter, "matches", lambda filter_, log: tried.append(filter_) or takes(filter_, log)
    )
    wallets = [f"0x{number:064x}" for number in range(1000)]
    for wallet in wallets:
        topic = parse_topic(["logs", {"address": contract, "topics": [A, None, wallet]}])
        feed.add(client.wish(topic, wallet))
    feed.publish_log(log(ONE, A, wallets[1], wallets[2]))
    assert [name for name, _ in client.frames] == [wallets[2]]
    assert len(tried) == 1


def test_nothing_is_left_of_who_has_gone() -> None:
    feed = Feed()
    client = Client()
    topic = parse_topic(["logs", {"address": ONE}])
    filter_ = Filter(pool="main", client_id="x", topic=topic, used=0)
    subscription = client.wish(topic)
    feed.add(subscription)
    feed.add(filter_)
    feed.remove(subscription)
    feed.publish_log(log(ONE))
    assert (client.frames, filter_.take(), filter_.take()) == ([], [to_bytes(log(ONE))], [])
    feed.remove(filter_)
    assert (feed.has_subscribers, feed.has_log_subscribers) == (False, False)


def test_an_unpolled_filter_stops_growing() -> None:
    feed = Feed()
    filter_ = Filter(pool="main", client_id="x", topic=Topic("syncing"), used=0)
    feed.add(filter_)
    for _ in range(MAX_FILTER_ITEMS):
        feed.publish(Topic("syncing"), b"false")
    assert (filter_.lost, len(filter_.items)) == (False, MAX_FILTER_ITEMS)
    for _ in range(2):
        feed.publish(Topic("syncing"), b"false")
        assert (filter_.lost, filter_.items) == (True, [])


@pytest.mark.parametrize(
    "params",
    [
        None,
        [],
        ["no such type"],
        ["pendingLogs", "x" * 70_000],
        [{}],
        [["newHeads"]],
        ["logs", 1],
        ["logs", {"address": "0x1"}],
        ["logs", {"topics": [A] * 5}],
        ["logs", {"topics": A}],
    ],
)
def test_invalid_subscription_parameters_are_malformed(params: object) -> None:
    with pytest.raises(Malformed):
        parse_topic(params)


def test_only_topics_that_cannot_be_fetched_are_subscribed_to_upstream() -> None:
    feed = Feed()
    client = Client()
    names = (("newPendingTransactions", True), ("syncing",), ("newHeads",))
    pending, syncing, heads = (client.wish(parse_topic([*params])) for params in names)
    for wish in (pending, syncing, heads):
        feed.add(wish)
    assert feed.upstream_topics == {pending.topic, syncing.topic}
    feed.remove(pending)
    assert feed.upstream_topics == {syncing.topic}


def test_equal_subscriptions_have_one_id() -> None:
    first, same = (parse_topic(["logs", {"address": order}]) for order in ([ONE, TWO], [TWO, ONE.lower()]))
    assert subscription_id("main", first, 0) == subscription_id("main", same, 0)
    ids = {
        subscription_id(pool, topic, number)
        for pool in "ab"
        for topic in (
            first,
            Topic("newHeads"),
            parse_topic(["logs", {"address": [ONE, TWO], "fromBlock": "0x1"}]),
        )
        for number in (0, 1)
    }
    assert len(ids) == 12
