"""The client's data in the headers between HAProxy and the relay, in both directions."""

from __future__ import annotations

import pytest
from aiohttp.test_utils import make_mocked_request
from multidict import CIMultiDict

from nodegate.haproxy.contract.headers import (
    CHARGED,
    CLIENT,
    CLIENT_NETWORK,
    CONNECTION,
    HEIGHTS,
    ID,
    PEER,
    ROUTE,
)
from nodegate.haproxy.protocol.wire import encode_heights
from nodegate.model import Heights, Retention
from nodegate.relay.requests.sending.sender import call_headers, heights_of


def test_calls_have_what_their_client_says_but_not_what_is_about_its_connection() -> None:
    own = {
        CLIENT: "192.0.2.1",
        PEER: "10.0.0.1",
        ID: "1",
        ROUTE: "main/0/evm",
        CONNECTION: "",
        CHARGED: "charged",
    }
    said = {
        "host": "rpc.example.org",
        "authorization": "Bearer x",
    }  # pools with `preserve_host` pass the name on
    others = {
        "Connection": "upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Key": "x",
        "Content-Length": "7",
    }
    theirs = {CLIENT_NETWORK: "x", "X-Forwarded-For": "192.0.2.9"}
    assert call_headers(own | said | others | theirs) == own | said | {"content-type": "application/json"}


@pytest.mark.parametrize(
    "heights",
    [
        Heights(head=7),
        Heights(head=7, state=Retention(3, 1)),
        Heights(head=7, blocks=Retention(5, 4), receipts=Retention(6, 5), final=3),
    ],
)
def test_heights_are_decoded_as_they_were_encoded_for_haproxy(heights: Heights) -> None:
    text = f"{encode_heights(heights)}|0"  # the guard adds whether the head is contested
    assert heights_of(make_mocked_request("POST", "/", {HEIGHTS: text})) == heights


def test_the_guard_says_when_it_knows_no_height() -> None:
    assert heights_of(make_mocked_request("POST", "/", {HEIGHTS: "-1|0|0|0|0|0|0|-1|-1|0"})) == Heights()


def test_a_repeated_header_does_not_change_which_others_are_copied() -> None:
    fields = [("accept", "a"), ("accept", "b"), ("content-length", "9"), ("user-agent", "c"), ("te", "d")]
    copied = call_headers(CIMultiDict(fields))
    assert [name for name in dict(fields) if name in copied] == ["accept", "user-agent"]
