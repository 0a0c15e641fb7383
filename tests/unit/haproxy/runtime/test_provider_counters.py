"""What HAProxy has counted of nodes behind providers."""

from __future__ import annotations

import time

import pytest

from nodegate.errors import Unavailable
from nodegate.haproxy.config.providers.quotas import CALLS, COOLDOWNS, METHODS
from nodegate.haproxy.runtime.provider_counters import ProviderCounters
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import CallCounts
from support.dataplane.haproxy_double import HaproxyDouble


async def test_calls_are_read_with_those_refused_and_only_nodes_that_rest_have_an_end_of_it(
    haproxy: HaproxyDouble,
) -> None:
    haproxy.tables = {
        CALLS: {"a|7": {"gpc0": 9, "gpc1": 2}},
        COOLDOWNS: {"a": {"gpt0": int(time.time()) + 100}, "b": {"gpt0": 0}},
        METHODS: {"a|7|eth_call": {"gpc0": 4}},
    }
    counted, rests = await ProviderCounters(
        RuntimeSocket(haproxy.paths.runtime_socket), haproxy.paths.quotas
    ).read()
    assert counted == {"a|7": CallCounts(calls=9, refused=2), "a|7|eth_call": CallCounts(calls=4)}
    assert list(rests) == ["a"]
    assert 90 < rests["a"] <= 100


async def test_a_malformed_reply_is_an_error_and_not_an_empty_table(haproxy: HaproxyDouble) -> None:
    haproxy.replies[f"show table {CALLS}"] = "odd\n"
    with pytest.raises(Unavailable):
        await ProviderCounters(RuntimeSocket(haproxy.paths.runtime_socket), haproxy.paths.quotas).read()
