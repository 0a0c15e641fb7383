from __future__ import annotations

import base64
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.chains.rebased_grpc.relay.proxy import (
    MAX_BASE64_PADDING,
    check_call,
    decode_base64,
    trailer_frame,
)
from nodegate.errors import Malformed


def framed(message: bytes) -> bytes:
    return b"\0" + len(message).to_bytes(4) + message


@given(st.lists(st.binary()))
def test_base64_may_end_in_the_middle_of_a_call(parts: list[bytes]) -> None:
    assert decode_base64(b"".join(map(base64.b64encode, parts))) == b"".join(parts)


@given(st.binary())
def test_invalid_base64_raises_only_malformed(text: bytes) -> None:
    with suppress(Malformed):
        decode_base64(text)


@pytest.mark.parametrize("text", [b"=AAAA", b"AA===", b"AA AA", b"{}", b"AA==" * MAX_BASE64_PADDING], ids=len)
def test_stray_characters_and_countless_parts_are_malformed(text: bytes) -> None:
    with pytest.raises(Malformed):
        decode_base64(text)


@given(st.binary(), st.integers(min_value=0))
def test_a_message_cut_anywhere_or_with_a_length_that_lies_is_malformed(message: bytes, place: int) -> None:
    whole = framed(message)
    check_call(whole)
    for body in (whole[: place % len(whole)], whole + b"x", b"\2" + whole[1:]):
        with pytest.raises(Malformed):
            check_call(body)


def test_trailers_are_the_last_frame() -> None:
    frame = trailer_frame([(b"Grpc-Status", b"0"), (b"grpc-message", b"")])
    assert frame == b"\x80\0\0\0\x20grpc-status: 0\r\ngrpc-message: \r\n"
