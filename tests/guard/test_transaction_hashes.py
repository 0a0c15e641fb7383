"""The hashes that stand in for a node's result when it has a resent transaction already."""

from __future__ import annotations

import hashlib
import json
from base64 import b64encode
from functools import cache

import pytest
from hypothesis import given
from hypothesis import strategies as st

from guard.policies import shipped
from nodegate.haproxy.guard.library import Guard
from nodegate.policy.compiler.program import program_parts

WITH_WITNESS = (
    "01000000000102fff7f7881a8099afa6940d42d1e7f6362bec38171ea3edf433541db4e4ad969f00000000494830450221008b9d1dc26ba6a9cb"
    "62127b02742fa9d754cd3bebf337f7a55d114c8e5cdd30be022040529b194ba3f9281a99f2b1c0a19c0489bc22ede944ccf4ecbab4cc618ef3ed"
    "01eeffffffef51e1b804cc89d182d279655c3aa89e815b1b309fe287d9b2b55d57b90ec68a0100000000ffffffff02202cb206000000001976a9"
    "148280b37df378db99f66f85c95a783a76ac7a6d5988ac9093510d000000001976a9143bde42dbee7e4dbe6a21b2d50ce2f0167faa815988ac00"
    "0247304402203609e17b84f6a7d30c80bfa610b5b4542f32a8a0d5447a12fb1366d7f01cc44a0220573a954c4518331561406f90300e8f3358f5"
    "1928d43c212a8caed02de67eebee0121025476c2e83188368da1ff3e292e7acafcdb3566bb0ad253f62fc70f07aeee635711000000"
)
"""The first example of BIP 143."""

LEGACY = (
    "0100000001a6b97044d03da79c005b20ea9c0e1a6d9dc12d9f7b91a5911c9030a439eed8f5000000004948304502206e21798a42fae0e854281a"
    "bd38bacd1aeed3ee3738d9e1446618c4571d1090db022100e2ac980643b0b82c0e88ffdfec6b64e3e6ba35e7ba5fdd7d5d6cc8d25c6b241501ff"
    "ffffff0100f2052a010000001976a914404371705fa9bd789a2fcd52d2c580b65d35549d88ac00000000"
)
"""From Bitcoin's block 80,000."""


@cache
def guard_of(kind: str) -> Guard:
    return Guard(kind, program_parts(shipped(kind)))


def txid(params: object) -> str | None:
    return guard_of("bitcoin").transaction("sendrawtransaction", json.dumps({"params": params}).encode())


@pytest.mark.parametrize(
    ("raw", "expected"),
    [
        (WITH_WITNESS, "e8151a2af31c368a35053ddd4bdb285a8595c769a3ad83e0fa02314a602d4609"),
        (LEGACY, "5a4ebf66822b0b2d56bd9dc64ece0bc38ee7844a23ff1d7320a88c5fdb2ad3e2"),
        (WITH_WITNESS.replace("000102", "000802", 1), "-"),  # Litecoin's MWEB
        (WITH_WITNESS[:200], "-"),
        ("01", "-"),
    ],
)
def test_a_bitcoin_transaction_has_its_txid(raw: str, expected: str) -> None:
    assert txid([raw]) == txid({"hexstring": raw}) == expected


def test_long_counts_are_read() -> None:
    inputs = "fd2c01" + ("00" * 36 + "00" + "ff" * 4) * 300
    outputs = "01" + "00" * 8 + "fe00000100" + "51" * 65_536
    without_witness = "02000000" + inputs + outputs + "00000000"
    assert (
        txid(["020000000001" + inputs + outputs + "0100" * 300 + "00000000"])
        == txid([without_witness])
        != "-"
    )


@given(st.binary(max_size=200))
def test_no_bytes_after_the_witness_flag_get_a_malformed_txid(rest: bytes) -> None:
    found = txid(["020000000001" + rest.hex()])
    assert found == "-" or len(bytes.fromhex(found or "x")) == 32


@given(st.binary(min_size=1, max_size=2000), st.booleans())
def test_a_cometbft_transaction_has_the_hash_of_its_bytes(raw: bytes, escapes_slashes: bool) -> None:
    text = b64encode(raw).decode()
    for params in ([text], {"tx": text}):
        body = json.dumps({"params": params}).replace("/", "\\/" if escapes_slashes else "/").encode()
        assert (
            guard_of("cometbft").transaction("broadcast_tx_sync", body)
            == hashlib.sha256(raw).hexdigest().upper()
        )
