"""The guard finds API keys in any header, and marks the request for the rule that redacts them."""

from __future__ import annotations

import base64

from hypothesis import given
from hypothesis import strategies as st

from guard.reference.leaks import leaks_key
from nodegate.base.documents import parse
from nodegate.haproxy.guard.library import Guard
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.program import program_parts
from nodegate.policy.values import key_hash
from support.dataplane.rpc_nodes import NONCE, encoded

STORED = b"ngk_7Hq2LmX0aVt9RcYe4BnK1sWdZp8uFg3J"
GENERATED = b"Zk3vQ-8sLw1_TnR5yUc7HbXe2MaJ9dPf4GiO6tVq0Ks"
CHOSEN = b"correct horse/%41"
"""A key that an operator has made up."""

KEYS = f"""kind = "evm"
keys.generated.hash = "{key_hash(GENERATED)}"
keys.chosen.hash = "{key_hash(CHOSEN)}"
"""
POLICIES = {
    "with keys": load_policy("evm", parse(KEYS, file="policy.toml")).policy,
    "shipped": load_policy("evm").policy,
}
GUARDS = {name: Guard("evm", program_parts(policy)) for name, policy in POLICIES.items()}


def is_marked(policy: str, value: bytes, secret: bytes | None) -> bool:
    """Whether a header with this value changes the decision. Only a batch's calls have theirs as unparsed text."""
    key = [] if secret is None else [("x-api-key", secret)]

    def decide(text: bytes) -> str:
        (call,) = GUARDS[policy].validate_calls([*key, ("x-any", text)], encoded([NONCE]))
        assert call.decision.allowed
        return call.serialized

    return decide(value) != decide(b"")


def percent_encoded(text: bytes) -> bytes:
    return b"".join(b"%%%02X" % byte for byte in text)


@st.composite
def encodings(draw: st.DrawFn, secret: bytes) -> bytes:
    """The key with some part of it percent-encoded, up to three times."""
    for _ in range(draw(st.integers(0, 3))):
        start = draw(st.integers(0, len(secret)))
        end = draw(st.integers(start, len(secret)))
        secret = secret[:start] + percent_encoded(secret[start:end]) + secret[end:]
    return secret


SEPARATORS = st.sampled_from([b"", b"/", b"=", b"; ", b"%2F", b"%253D"])
TEXT = st.text("ab_-%2Fngk/= ", max_size=50).map(str.encode)


@given(key=encodings(STORED) | encodings(GENERATED), before=SEPARATORS, after=SEPARATORS)
def test_a_key_is_found_in_a_request_that_does_not_use_it(key: bytes, before: bytes, after: bytes) -> None:
    assert is_marked("with keys", b"https://a.example/" + before + key + after, None)


@given(before=TEXT, after=TEXT, secret=st.sampled_from([GENERATED, CHOSEN]))
def test_the_requests_own_key_is_found_within_any_text(before: bytes, after: bytes, secret: bytes) -> None:
    text = before + secret + after
    for value in (text, base64.b64encode(text), base64.urlsafe_b64encode(text)):
        assert is_marked("with keys", value, secret)


def test_ordinary_headers_are_left_alone() -> None:
    for value in (
        b"Mozilla/5.0 (Macintosh; Intel Mac OS X 10_15_7) AppleWebKit/537.36 (KHTML, like Gecko)",
        b"https://a.example/swap?from=ETH%20USD&ngk_theme=dark",
        b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        GENERATED[::-1],
    ):
        assert not is_marked("shipped", value, None)
        assert not is_marked("with keys", value, GENERATED)


PARTS = st.one_of(
    TEXT,
    SEPARATORS,
    *(encodings(key) for key in (STORED, STORED[:23], STORED.upper(), GENERATED, GENERATED[1:], CHOSEN)),
    st.sampled_from([GENERATED, CHOSEN, b"me:" + CHOSEN]).map(base64.b64encode),
)


@given(
    value=st.lists(PARTS, max_size=3).map(b"".join),
    client=st.sampled_from(
        [("shipped", None), ("with keys", None), ("with keys", GENERATED), ("with keys", CHOSEN)]
    ),
)
def test_the_guard_agrees_with_the_reference(value: bytes, client: tuple[str, bytes | None]) -> None:
    policy, secret = client
    assert is_marked(policy, value, secret) == leaks_key(POLICIES[policy], value, secret)
