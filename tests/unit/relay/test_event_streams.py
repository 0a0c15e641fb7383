from __future__ import annotations

import pytest

from nodegate.relay.event_streams import complete_length, split_events


@pytest.mark.parametrize("newline", [b"\n", b"\r\n", b"\r"])
@pytest.mark.parametrize("size", [1, 2, 3, 7, 100])
def test_whole_events_are_passed_on_and_half_of_one_is_not(newline: bytes, size: int) -> None:
    whole = b":\n\nevent: head\ndata: 1\n\nevent: head\ndata: 2\n\n".replace(b"\n", newline)
    text = whole + b"event: head\n: comment\ndata: 3\n".replace(b"\n", newline)
    sent = unsent = b""
    for offset in range(0, len(text), size):
        start = len(unsent)
        unsent += text[offset : offset + size]
        length = complete_length(unsent, start)
        sent += unsent[:length]
        unsent = unsent[length:]
    assert sent == whole


def test_a_comment_between_events_is_not_held_back() -> None:
    assert complete_length(b": ping\nevent: he") == len(b": ping\n")
    assert complete_length(b": ping\nevent: head\n", len(b": ping\nev")) == len(b": ping\n")


@pytest.mark.parametrize("newline", [b"\n", b"\r\n", b"\r"])
def test_events_are_split_at_any_kind_of_empty_line(newline: bytes) -> None:
    events = [each.replace(b"\n", newline) for each in (b":\n\n", b"event: head\ndata: 1\n\n", b": ping\n")]
    assert split_events(b"".join(events)) == events
