"""One guard, two engines: the same line for any bytes."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from guard.engines import HONEST, InHAProxy, Native, Reference, in_haproxy
from guard.policies import varied
from guard.strategies import bodies, heads, heights
from nodegate.model import Heights

POLICIES = varied()
Pair = tuple[Reference, Native]
MANY = settings(max_examples=150, suppress_health_check=list(HealthCheck))
FEW = settings(max_examples=60, suppress_health_check=list(HealthCheck))


@pytest.fixture(scope="module", params=sorted(POLICIES))
def both(request: pytest.FixtureRequest) -> Pair:
    policy = POLICIES[request.param]
    return Reference(policy), Native(policy)


@pytest.fixture(scope="module", params=["evm", "open iri", "rest"])
def in_proxy(request: pytest.FixtureRequest) -> Iterator[tuple[Reference, InHAProxy]]:
    policy = POLICIES[request.param]
    with tempfile.TemporaryDirectory(prefix="guard-") as place, in_haproxy(policy, Path(place)) as engine:
        yield Reference(policy), engine


@MANY
@given(body=bodies, known=heights)
def test_any_body_gets_the_same_line(both: Pair, body: bytes, known: Heights) -> None:
    reference, native = both
    if reference.policy.form != "rest":
        assert native.body(body, known) == reference.body(body, known)


@MANY
@given(head=heads, body=bodies)
def test_any_request_gets_the_same_line(
    both: Pair, head: tuple[str, bytes, list[tuple[str, bytes]]], body: bytes
) -> None:
    reference, native = both
    assert native.whole(*head, body) == reference.whole(*head, body)


@FEW
@given(
    batch=st.lists(bodies, min_size=5, max_size=20), known=heights.filter(lambda each: each.head is not None)
)
def test_any_body_gets_the_same_line_in_haproxy(
    in_proxy: tuple[Reference, InHAProxy], batch: list[bytes], known: Heights
) -> None:
    reference, haproxy = in_proxy
    haproxy.set_heights(known)
    lines = [haproxy.body(body) for body in batch]
    assert lines == [reference.whole("POST", b"/", HONEST, body, known) for body in batch]


@FEW
@given(head=heads, body=bodies)
def test_any_request_that_haproxy_takes_gets_the_same_line(
    in_proxy: tuple[Reference, InHAProxy], head: tuple[str, bytes, list[tuple[str, bytes]]], body: bytes
) -> None:
    reference, haproxy = in_proxy
    method, target, headers = head
    # HAProxy drops an Upgrade that no Connection header announces; test_in_haproxy has the announced ones.
    headers = [(name, value) for name, value in headers if name != "Upgrade"]
    body = body if method == "POST" else b""
    if method == "POST":
        headers = [*headers, ("content-length", b"%d" % len(body))]
    known = Heights(head=5000)
    haproxy.set_heights(known)
    fields, line = haproxy.exchange(method, target or b"/", headers, body)
    if fields["status"] == "200":
        assert line == reference.whole(method, target or b"/", headers, body, known)


HORNET = Reference(POLICIES["hornet"]), Native(POLICIES["hornet"])
nonces = st.sampled_from(["", "0", "00", "7", "007", "0x7", "\\u0037", " 7"]) | st.integers().map(str)
blocks = (
    st.builds(lambda nonce: f'{{"protocolVersion":2,"nonce":"{nonce}"}}'.encode(), nonces)
    | st.sampled_from([b"", b"{}", b"[]", b'{"nonce":7}', b'{"Nonce":"7"}', b'{"nonce":"7","Nonce":"0"}'])
    | st.builds(bytes.__add__, st.binary(max_size=9), st.sampled_from([bytes(8), bytes(7), b"\1" + bytes(7)]))
)
types = st.lists(
    st.sampled_from(
        [
            b"application/json",
            b"Application/JSON; charset=utf-8",
            b"application/vnd.iota.serializer-v1",
            b"x/y",
            b"",
        ]
    ),
    max_size=2,
)


@MANY
@given(block=blocks, kinds=types)
def test_a_posted_block_counts_as_the_same_method_in_both(block: bytes, kinds: list[bytes]) -> None:
    reference, native = HORNET
    asked = ("POST", b"/api/core/v2/blocks", [("Content-Type", kind) for kind in kinds], block)
    assert native.whole(*asked) == reference.whole(*asked)
