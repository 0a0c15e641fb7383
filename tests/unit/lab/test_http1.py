from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.lab import http1
from nodegate.lab.http1 import Request, head

Read = Callable[..., Any]
PLAIN = b"POST /x HTTP/1.1\r\nHost: a\r\nX-Thing:  v \r\nContent-Length: 4\r\n\r\nbody"
CHUNKED = b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n3;ext=1\r\nabc\r\n2\r\nde\r\n0\r\nTrailer: x\r\n\r\n"


def test_a_request_is_read_whole(read: Read) -> None:
    (request,), _ = read(PLAIN)
    assert request == Request(
        method="POST",
        target="/x",
        headers={"host": "a", "x-thing": "v", "content-length": "4"},
        body=b"body",
        keep_alive=True,
    )


def test_a_chunked_body_is_put_together(read: Read) -> None:
    assert read(CHUNKED)[0][0].body == b"abcde"


@pytest.mark.parametrize("sent", [PLAIN, CHUNKED])
def test_a_forwarded_request_has_the_same_body(read: Read, sent: bytes) -> None:
    (request,), _ = read(sent)
    (forwarded,), _ = read(http1.format_request(request))
    assert forwarded.body == request.body


async def test_a_response_without_a_length_is_read_until_its_connection_ends() -> None:
    reader = asyncio.StreamReader()
    reader.feed_data(b"HTTP/1.1 200 OK\r\n\r\nfirst")
    reading = asyncio.create_task(http1.read_response(reader))
    await asyncio.sleep(0)
    reader.feed_data(b" and last")
    reader.feed_eof()
    assert (await reading).body == b"first and last"


@settings(max_examples=100)
@given(st.lists(st.sampled_from([PLAIN, CHUNKED, b"\r\n" + PLAIN]), min_size=1, max_size=4), st.data())
def test_requests_do_not_depend_on_how_the_bytes_arrive(
    read: Read, parts: list[bytes], data: st.DataObject
) -> None:
    stream = b"".join(parts)
    cuts = sorted(data.draw(st.lists(st.integers(0, len(stream)), max_size=10)))
    found, _ = read(*(stream[start:end] for start, end in zip([0, *cuts], [*cuts, len(stream)], strict=True)))
    assert [request.body for request in found] == [b"abcde" if part is CHUNKED else b"body" for part in parts]


@settings(max_examples=200)
@given(st.binary(max_size=200))
def test_any_bytes_are_requests_or_malformed(read: Read, data: bytes) -> None:
    assert all(isinstance(request, Request) for request in read(data)[0])


def test_requests_before_a_malformed_one_are_still_good(read: Read) -> None:
    found, malformed = read(PLAIN + b"nonsense\r\n\r\n" + PLAIN)
    assert [request.body for request in found] == [b"body"]
    assert malformed is not None


@pytest.mark.parametrize(
    "stream",
    [
        b"nonsense\r\n\r\n",
        b"GET / HTTP/2\r\n\r\n",
        b"GET / HTTP/1.1\r\nno colon\r\n\r\n",
        b"GET / HTTP/1.1\r\nName : v\r\n\r\n",
        b"GET / HTTP/1.1\r\nContent-Length: -1\r\n\r\n",
        b"GET / HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n",
        b"GET / HTTP/1.1\r\nContent-Length: 999999999999\r\n\r\n",
        b"GET / HTTP/1.1\r\nTransfer-Encoding: gzip\r\n\r\n",
        b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
        b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nabc\r\n",
        b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nfffffff\r\n",
    ],
)
def test_invalid_http_is_malformed(read: Read, stream: bytes) -> None:
    found, malformed = read(stream)
    assert found == []
    assert malformed is not None


@pytest.mark.parametrize(
    "stream", [b"G" * 2_000, b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n" + b"1" * 2_000]
)
def test_a_line_without_end_is_cut_off(read: Read, stream: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http1, "MAX_HEAD_BYTES", 1_000)
    found, malformed = read(stream)
    assert found == []
    assert malformed is not None


@pytest.mark.parametrize(
    ("version", "connection", "kept"),
    [("1.1", "", True), ("1.1", "close", False), ("1.0", "", False), ("1.0", "Keep-Alive", True)],
)
def test_keep_alive_follows_the_http_version(read: Read, version: str, connection: str, kept: bool) -> None:
    line = f"Connection: {connection}\r\n" if connection else ""
    (request,), _ = read(f"GET / HTTP/{version}\r\n{line}\r\n".encode())
    assert request.keep_alive is kept


def test_only_a_client_that_waits_for_permission_gets_it(read: Read) -> None:
    asked: list[str] = []
    waiting = b"POST / HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n"
    found, _ = read(waiting, b"ok", PLAIN, permit=lambda: asked.append("go on"))
    assert [request.body for request in found] == [b"ok", b"body"]
    assert asked == ["go on"]


def test_a_head_says_status_length_and_what_becomes_of_the_connection() -> None:
    written = head(503, {"A": "b"}, 7, keep_alive=False)
    assert written == (
        b"HTTP/1.1 503 Service Unavailable\r\nA: b\r\nContent-Length: 7\r\nConnection: close\r\n\r\n"
    )
