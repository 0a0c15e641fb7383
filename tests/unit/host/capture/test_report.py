"""What a report says of the capture itself, and of requests that still wait."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from nodegate.host.capture.analysis import Analysis
from nodegate.host.capture.exchange import Conversation
from nodegate.host.capture.report import Report, report_of
from nodegate.host.capture.tally import Request


def report(*, dropped: int = 0, damage: str | None = None, requests: int = 0, **counted: Any) -> Report:
    """Of an analysis with these counts."""
    analysis = Analysis([14265])
    for name, value in counted.items():
        setattr(analysis, name, value)
    analysis.book.requests = requests
    return report_of(analysis, after=5.0, top=3, dropped=dropped, damage=damage)


@pytest.mark.parametrize(
    ("counts", "notes"),
    [
        ({}, []),
        ({"packets": 5}, ["none of 5 packets is of TCP port 14265"]),
        ({"packets": 5, "other_ports": Counter({80: 1, 443: 3})}, ["none of 5 packets is of TCP port 14265; the busiest ports are 443 (3), 80 (1)"]),
        ({"packets": 5, "segments": 5}, ["5 packets of port 14265, and no HTTP/1 request in them: TLS?"]),
        ({"packets": 5, "segments": 5, "requests": 1}, []),
        ({"packets": 5, "segments": 5, "requests": 1, "cut": 1}, ["1 packets were cut"]),
        ({"packets": 5, "segments": 5, "requests": 1, "fragments": 2}, ["2 IP fragments are not counted"]),
        ({"packets": 5, "segments": 4, "requests": 1, "unknown_links": Counter({7: 1})}, ["unknown link types were skipped: 7 (1 packets)"]),
        ({"dropped": 9}, ["9 packets were lost while capturing"]),
        ({"damage": "ends early"}, ["the capture ends early; what comes after that is not counted"]),
    ],
)  # fmt: skip
def test_the_notes_list_exactly_the_problems_of_a_capture(counts: dict[str, Any], notes: list[str]) -> None:
    found = report(**counts).notes
    assert len(found) == len(notes)
    assert all(words in note for words, note in zip(notes, found, strict=True))


def test_a_waiting_request_is_pending_then_unanswered_and_may_still_get_its_response() -> None:
    analysis = Analysis([14265])
    conversation = Conversation(b"\xc0\x00\x02\x01", analysis.book)
    analysis.open[b"", 1, b"", 2] = conversation
    request = Request(
        began=100.0,
        client=b"\xc0\x00\x02\x01",
        commands=("getNodeInfo",),
        size=7,
        mark=0,
        head=False,
        excerpt=b"",
        reference=False,
    )
    analysis.book.record_request(request)
    conversation.open.append(request)
    analysis.first = 100.0
    for now, unanswered in ((104.9, 0), (105.0, 1)):
        analysis.now = now
        found = report_of(analysis, after=5.0, top=3)
        (row,) = found.commands
        (client,) = found.clients
        assert (found.answered, found.unanswered, found.pending) == (0, unanswered, 1 - unanswered)
        assert (row.unanswered, row.pending, client.unanswered) == (unanswered, 1 - unanswered, unanswered)
        assert [(item.state, item.seconds, item.client) for item in found.oldest] == [
            ("it waits", 5.0, "192.0.2.1")
        ] * unanswered
        assert len(found.findings) == unanswered
    conversation.open.clear()
    analysis.book.record_response(request, 200, 6.0)
    found = report_of(analysis, after=5.0, top=3)
    assert (found.answered, found.unanswered, found.pending, found.oldest) == (1, 0, 0, ())
    assert [(item.state, item.seconds) for item in found.slowest] == [("answered", 6.0)]
