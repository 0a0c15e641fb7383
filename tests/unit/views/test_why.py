"""The explanation of one request."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.model import Instant
from nodegate.model.access_line import parse_line
from nodegate.model.lanes import ARCHIVE_LANE, HISTORY_FEATURES
from nodegate.views.why import (
    OUTAGE_MARGIN,
    Outage,
    explain,
    has_unlisted_retries,
    main_line,
    outage_notes,
    termination,
)
from support.dataplane.access_lines import line, refused


def test_a_retry_after_a_refused_connection_names_the_node_of_the_pool_that_went_down_then():
    retried = line(retries="+1")
    soon = Instant(retried.at + 2)
    outages = [
        Outage("dead", "main", soon, "dead is down: connection refused"),
        Outage("n1", "main", soon, "it has served the request"),
        Outage("foreign", "other", soon, "in another pool"),
        Outage("before", "main", Instant(retried.at - 1), "it got no requests any more"),
        Outage("later", "main", Instant(soon + OUTAGE_MARGIN), "too late"),
    ]
    assert outage_notes(retried, outages) == (
        "an earlier attempt probably went to dead; soon afterwards: dead is down: connection refused",
    )
    assert has_unlisted_retries(retried)
    assert not has_unlisted_retries(line(retries="+1", tried="dead=failed"))


def test_a_served_request_says_who_what_where_and_how_long():
    found = explain(line(key="wallet", peer="198.51.100.1"))
    assert found.asked == (
        "203.0.113.5 (through the proxy 198.51.100.1) with the key wallet requested getNodeInfo "
        "(class read, 1 unit) of the pool main at 2026-01-02T03:03:04.000Z"
    )
    assert found.outcome == "served by n1 with status 200"
    assert [(stretch.name, stretch.ms) for stretch in found.times] == [
        ("queue", 0),
        ("connect", 1),
        ("node", 7),
        ("rest", 1),
    ]
    assert found.advice == ()


def test_the_time_without_an_answer_is_the_nodes():
    late = line(verdict="failed", termination="sH", status=504, response_ms=-1, total_ms=10_002)
    assert [(stretch.name, stretch.ms) for stretch in explain(late).times][-1] == ("node", 10_001)


def test_a_call_in_a_websocket_names_it_and_sums_up_the_others():
    calls = [line(websocket="7-1", method="eth_call") for _ in range(900)]
    found = explain(line(websocket="7-1"), others=(*calls, line(method="-", status=101)))
    assert found.asked.startswith("203.0.113.5 in the WebSocket 7-1 requested getNodeInfo")
    assert found.batch == ("eth_call: served by n1 with status 200 (900 times)",)


def test_of_a_batch_the_first_that_was_refused_is_explained_else_what_failed_else_the_newest():
    served = line(1)
    failed = line(2, verdict="failed")
    refused_one = parse_line(refused(3))
    later = parse_line(refused(4))
    assert main_line((later, refused_one, failed, served)) == (refused_one, (served, failed, later))
    assert main_line((served, failed)) == (failed, (served,))
    assert main_line((served, line(0))) == (served, (line(0),))


def test_the_websocket_of_a_batch_is_known_from_any_of_its_lines():
    assert explain(line(), others=(line(websocket="7-1"),)).websocket == "7-1"
    assert explain(line(), others=(line(websocket="7-1"),)).batch == (
        "getNodeInfo: served by n1 with status 200",
    )
    assert explain(line(), others=(line(),)).websocket is None


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"node": "-"}, "served with status 200"),
        ({"cache": "hit"}, "served by n1 from the cache with status 200"),
        (
            {"lane": ARCHIVE_LANE},
            f"served by n1, one of the nodes that have {HISTORY_FEATURES[ARCHIVE_LANE]}, with status 200",
        ),
        ({"verdict": "refused"}, "refused with status 200"),
        (
            {"verdict": "failed", "status": 504, "rule": "timeout"},
            "failed at n1 with status 504 (rule timeout)",
        ),
        ({"verdict": "failed", "node": "-", "status": -1}, "failed before a node was reached"),
    ],
)
def test_the_outcome_names_the_node_if_one_was_asked(fields: dict[str, object], words: str):
    assert explain(line(**fields)).outcome == words


def test_no_time_is_left_over_where_all_of_it_is_known():
    assert [stretch.name for stretch in explain(line(total_ms=8)).times] == ["queue", "connect", "node"]


def test_a_refused_request_says_rule_number_and_remedy():
    text = refused(rule="arg-value", reason="depth must be an integer from 1 to 15", status=403)
    found = explain(parse_line(text), limit="depth 1 to 15", remedy="change methods.x.args")
    assert found.outcome == "refused by the rule arg-value with status 403"
    assert (found.rule, found.limit, found.advice) == (
        "arg-value",
        "depth 1 to 15",
        ("change methods.x.args",),
    )
    assert found.reason == "depth must be an integer from 1 to 15"
    assert found.times == ()
    assert explain(parse_line(text), limit=found.reason).limit is None, "it is not said twice"


@pytest.mark.parametrize(
    ("code", "words"),
    [
        ("--", "ended normally"),
        ("sH", "the node did not respond in time"),
        ("CD--", "the client disconnected before the response was complete"),
        ("sQ", "timed out in the queue"),
        (
            "DH",
            "the gateway ended it because the node went down, while the gateway waited for the response headers",
        ),
        ("K-", "an operator ended it"),
        ("-D", "during the response transfer"),
        ("?!", "the letter '?' is not known, the letter '!' is not known"),
    ],
)
def test_termination_codes_are_words(code: str, words: str):
    assert termination(code).text == words


@given(st.text(max_size=5))
def test_any_code_has_words(code: str):
    assert termination(code).text


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"verdict": "failed", "termination": "sH", "status": 504, "rule": "timeout"}, "slower than"),
        ({"verdict": "failed", "termination": "sH", "status": 504, "kind": "-"}, "pools.main.server_timeout"),
        ({"verdict": "failed", "termination": "SC", "status": 503}, "is it running"),
        (
            {"verdict": "failed", "termination": "sQ", "status": 503, "node": "-"},
            "all nodes were at capacity",
        ),
        ({"verdict": "failed", "termination": "sQ", "status": 503, "kind": "-"}, "pools.main.queue_timeout"),
        ({"verdict": "failed", "termination": "CD"}, "the client disconnected"),
        ({"retries": "+1"}, "it took 1 retry, the last on another node"),
        ({"retries": "3"}, "it took 3 retries;"),
        (
            {"verdict": "failed", "lane": ARCHIVE_LANE},
            f"it reads {HISTORY_FEATURES[ARCHIVE_LANE]}, which only some",
        ),
        ({"status": 400}, "the node's own"),
        ({"queue_ms": 4000, "total_ms": 4010}, "waited in the queue"),
        ({"response_ms": 4000, "total_ms": 4010}, "was slow to respond"),
    ],
)
def test_what_went_wrong_leads_to_what_to_do(fields: dict[str, object], words: str):
    assert any(words in text for text in explain(line(**fields)).advice)
