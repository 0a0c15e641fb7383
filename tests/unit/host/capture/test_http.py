"""Messages in the bytes of one direction, whole or with a part that the capture lost."""

from __future__ import annotations

from typing import Any

import pytest

from nodegate.host.capture.http import RequestParser, ResponseParser

Seen = list[Any]
GET = b"GET /a HTTP/1.1\r\nHost: x\r\n\r\n"
POST = b"POST /b HTTP/1.1\r\nContent-Length: 4\r\n\r\n"
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n"


def requests(*parts: bytes | int, synchronised: bool = True) -> Seen:
    """What is made of some segments; a number are bytes that were lost. `loss` stands for each time that something was."""
    seen: Seen = []

    def complete(method: str, target: bytes, body: bytes, size: int, mark: int, _time: float) -> None:
        seen.append((method, target.decode(), body, size, mark))

    parser = RequestParser(synchronised=synchronised, loss=lambda: seen.append("loss"), complete=complete)
    place = 0
    for number, part in enumerate(parts):
        if isinstance(part, int):
            parser.lost(part)
        else:
            parser.feed(part, place, 100 * number, 1.0)
            place += len(part)
    return [*seen, "unfinished"] if parser.unfinished else seen


def answers(*parts: bytes | int, head: bool = False, synchronised: bool = True) -> Seen:
    """The same for the server's direction: the status and where it began, then the size."""
    seen: Seen = []
    parser = ResponseParser(
        synchronised=synchronised,
        loss=lambda: seen.append("loss"),
        began=lambda status, place, _: seen.append((status, place)),
        ended=seen.append,
        next_is_head=lambda: head,
    )
    place = 0
    for part in parts:
        if isinstance(part, int):
            parser.lost(part)
            place += part
        else:
            parser.feed(part, place, 0, 1.0)
            place += len(part)
    return seen


@pytest.mark.parametrize(
    ("parts", "seen"),
    [
        ((GET + POST + b"body",), [("GET", "/a", b"", 0, 0), ("POST", "/b", b"body", 4, 0)]),
        ((POST, b"bo", b"dy"), [("POST", "/b", b"body", 4, 0)]),
        ((POST, b"bo"), ["unfinished"]),
        ((POST, 4, GET), ["loss", ("POST", "/b", bytes(4), 4, 0), ("GET", "/a", b"", 0, 200)]),
        ((POST, 5, GET), ["loss", ("POST", "/b", b"", 0, 0), ("GET", "/a", b"", 0, 200)]),
        ((POST[:20], 9, GET), ["loss", ("GET", "/a", b"", 0, 200)]),
        ((b"\x16\x03\x01", GET), ["loss", ("GET", "/a", b"", 0, 100)]),
        ((POST.replace(b"Content", b"Expect: 100-continue\r\nContent"), b"body"), [("POST", "/b", b"body", 4, 100)]),
        ((POST.replace(b"Content", b"Upgrade: h2c\r\nConnection: Upgrade\r\nContent") + b"body",), [("POST", "/b", b"body", 4, 0)]),
        ((GET.replace(b"Host", b"Connection: Upgrade\r\nUpgrade: websocket\r\nHost") + GET,),
         [("GET", "/a", b"", 0, 0), ("GET", "/a", b"", 0, 0)]),
    ],
)  # fmt: skip
def test_requests_are_read_whole_and_go_on_behind_what_was_lost(
    parts: tuple[bytes | int, ...], seen: Seen
) -> None:
    assert requests(*parts) == seen


def test_a_capture_that_begins_within_a_message_waits_for_the_next_one() -> None:
    assert requests(b"dy", GET, synchronised=False) == [("GET", "/a", b"", 0, 100)]
    assert answers(b"dy", OK + b"body", synchronised=False) == [(200, 2), 4]


@pytest.mark.parametrize(
    ("parts", "seen"),
    [
        ((OK + b"body" + OK, b"body"), [(200, 0), 4, (200, 79), 4]),  # within a segment only its end is sure
        ((b"HTTP/1.1 100 Continue\r\n\r\n", OK, b"body"), [(200, 25), 4]),
        ((OK, 4, OK + b"body"), ["loss", (200, 0), 4, (200, 42), 4]),
        ((OK, 9, OK + b"body"), ["loss", (200, 0), (200, 47), 4]),
        ((b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n\x81", OK, 9), [(101, 0), 0, "loss"]),
    ],
)  # fmt: skip
def test_responses_are_parsed_with_their_offset_and_size(parts: tuple[bytes | int, ...], seen: Seen) -> None:
    found = answers(*parts)
    assert [item for item in found if item != "loss"] == [item for item in seen if item != "loss"]
    assert ("loss" in found) == ("loss" in seen)


def test_a_response_to_head_has_no_body_whatever_its_headers_say() -> None:
    assert answers(OK, OK, head=True) == [(200, 37), (200, 75)]
    assert answers(OK[:20], OK[20:], head=True) == [(200, 37)]
    assert answers(b"HTTP/1.1 100 Continue\r\n\r\n" + OK, head=True) == [(200, 62)]
    assert answers(b"the end of something", OK, head=True, synchronised=False) == [(200, 57)]
    assert answers(b"no answer\r\n\r\n", head=True) == ["loss"]
