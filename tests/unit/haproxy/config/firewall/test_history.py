"""How nodes say that they have nothing."""

from __future__ import annotations

import re

import pytest

from nodegate.haproxy.config.retries.history import NOT_FOUND


@pytest.mark.parametrize(
    "body",
    [
        '{"jsonrpc":"2.0","id":1,"result":null}',
        '{"jsonrpc":"2.0","id":1,"result":[]}',
        '{"jsonrpc":"2.0","id":1,"result":{"status":"VersionNotFound","details":["0x1","7"]}}',
        '{"jsonrpc":"2.0","id":1,"result":[{"digest":"a","checkpoint":"7"},{"digest":"b"}]}',
        '{"data":{"checkpoint":null}}',
        f'{{"trytes":["{"9" * 2673}"],"duration":1}}',
    ],
)
def test_a_body_that_says_so_is_recognised(body: str) -> None:
    assert re.search(NOT_FOUND, body)


@pytest.mark.parametrize(
    "body",
    [
        '{"jsonrpc":"2.0","id":1,"result":{"digest":"a","events":[],"errors":null}}',
        '{"jsonrpc":"2.0","id":1,"error":{"code":-32602,"message":"Invalid params"}}',
        '{"data":{"checkpoint":{"sequenceNumber":7,"next":null}}}',
        f'{{"trytes":["{"9" * 2322}A{"9" * 350}"],"duration":1}}',
    ],
)
def test_one_that_has_something_passes(body: str) -> None:
    assert not re.search(NOT_FOUND, body)
