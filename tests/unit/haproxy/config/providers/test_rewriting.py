"""Nodes behind providers: how they are spoken to, and when they have had enough."""

from __future__ import annotations

from pathlib import Path

import pytest

from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.providers.quotas import calls_of, request_lines
from nodegate.haproxy.config.providers.rewriting import BACKEND, backends
from nodegate.haproxy.contract.paths import Paths
from nodegate.kinds.probe_errors import is_throttled
from nodegate.model import Answer, Seconds, Traffic
from nodegate.model.runtime_maps import transport_name
from nodegate.settings.sections import Settings


@pytest.mark.parametrize("http2", [False, True])
@pytest.mark.parametrize(
    ("tls", "verify", "pool", "words"),
    [
        (False, False, None, None),
        (True, False, None, "verify none"),
        (True, True, None, "verify required ca-file /etc/ca.pem"),
        (True, True, "main", "verify required ca-file /main.pem"),
        (True, True, "other", "verify required ca-file /other.pem"),
    ],
)
def test_each_way_to_a_node_checks_its_certificate_as_the_settings_say(
    tls: bool, verify: bool, pool: str | None, words: str | None, http2: bool
) -> None:
    pools = {name: {"kind": "evm", "hosts": [name], "tls_ca": f"/{name}.pem"} for name in ("main", "other")}
    settings = Settings.model_validate({"pools": pools})
    paths = Paths(directory=Path("/state"), ca_bundle=Path("/etc/ca.pem"))
    made = {
        each.name: each.lines[-1]
        for each in backends(GatewaySpec(settings, (), {"main": Traffic(http2=http2)}, paths), {})
    }
    line = " ".join(made[BACKEND + transport_name(tls=tls, verify=verify, pool=pool, http2=http2)])
    assert (words or "0.0.0.0:0") in line
    assert ("ssl" in line) is tls
    assert ("h2" in line) is http2


@pytest.mark.parametrize(
    ("status", "body", "enough"),
    [
        (429, b"", True),
        (200, b'{"error": {"code": -32005, "message": "daily request count exceeded"}}', True),
        (200, b'{"error": {"code": -32005, "message": "query returned more than 10000 results"}}', False),
        (200, b'{"error": {"code": -32602}}', False),
        (200, b'{"result": "0x1"}', False),
        (500, b'{"error": {"code": -32005}}', False),
    ],
)
def test_a_provider_has_enough_when_it_says_so_and_not_of_one_call_alone(
    status: int, body: bytes, enough: bool
) -> None:
    assert is_throttled("evm", Answer(status=status, body=body, duration=Seconds(0.1))) is enough


def test_provider_limits_are_compared_as_numbers() -> None:
    compared = [
        word
        for line in request_lines("terms", 30, has_lua=True)
        for word in " ".join(line).split()
        if "txn.terms" in word and "field(" in word
    ]
    assert compared
    assert all("),add(0)" in word for word in compared)


@pytest.mark.parametrize(
    ("key", "calls"),
    [
        ("paid|4711", [("paid", 1)]),
        ("paid", [("paid", 1)]),
        ("paid|4711|eth_call", [("paid/eth_call", 1)]),
        ("paid|4711|eth_call*3,eth_getLogs", [("paid/eth_call", 3), ("paid/eth_getLogs", 1)]),
    ],
)
def test_a_counter_is_about_a_node_or_about_the_calls_of_a_list(
    key: str, calls: list[tuple[str, int]]
) -> None:
    assert list(calls_of(key)) == calls
