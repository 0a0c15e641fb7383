"""The formats in which a lane and the relay exchange referrals and attempts."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.haproxy.contract.attempts import (
    Advice,
    Attempt,
    format_advice,
    format_attempts,
    parse_advice,
    parse_attempts,
)
from nodegate.haproxy.contract.referrals import Action, Instruction, decode, encode
from nodegate.model.call_stats import RetryReason

NAMES = st.from_regex(r"[A-Za-z0-9_.:-]{1,12}", fullmatch=True)
ATTEMPTS = st.builds(Attempt, NAMES, st.sampled_from(RetryReason), st.integers(0, 300))


@given(st.sampled_from(Action), st.text(), st.binary(), st.integers(0, 2**31), st.booleans())
def test_any_text_passes_unchanged(action: Action, text: str, data: bytes, number: int, flag: bool) -> None:
    instruction = Instruction(action=action, headers=text, text=data, server_id=number, is_blameless=flag)
    assert decode(encode(instruction), Instruction) == instruction


@pytest.mark.parametrize(
    "data", [b"text", b"text:9:short", b"text:-9:", b"text:x:", b"status:1:x", b"action:1:x"]
)
def test_a_damaged_message_is_refused(data: bytes) -> None:
    with pytest.raises(ValueError):  # noqa: PT011 -- Python's own messages differ
        decode(data, Instruction)


@given(
    st.lists(ATTEMPTS, min_size=1),
    st.builds(
        Advice,
        NAMES | st.just(""),
        NAMES | st.just(""),
        st.integers(0),
        st.sampled_from(["", "0x12ab"]),
        st.sampled_from([(), ("indexes", "blocks")]),
    ),
)
def test_attempts_and_advice_share_a_header(attempts: list[Attempt], advice: Advice) -> None:
    header = format_attempts(attempts) + format_advice(advice)
    assert (list(parse_attempts(header)), parse_advice(header)) == (attempts, advice)
    assert parse_advice(f"{header} node=failed") == Advice(), "advice holds for one attempt"
    assert "@" not in header, "the guard would take it for a ticket's field that names a header"
