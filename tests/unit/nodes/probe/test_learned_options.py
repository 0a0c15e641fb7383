"""Learned options apply to their own node only, and expire."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.model import Instant, Node, Provider, Seconds, probe_interval
from nodegate.nodes.probe.target import LEARNED_OPTIONS_TTL, Subject, subject_of

NODE = Node(id="n", url="http://192.0.2.1:8545", kind="evm", options={"peers": False})
NOW = Instant(1000.0)


def subject(node: Node = NODE) -> Subject:
    return subject_of(node, {})


def test_learned_options_apply_until_they_expire() -> None:
    asked = subject()
    assert asked.with_learned_options(NOW) == NODE
    asked.learn({"batch": False}, NOW)
    asked.learn({}, NOW)  # nothing new, which forgets nothing
    assert asked.with_learned_options(Instant(NOW + LEARNED_OPTIONS_TTL - 1)).options == {
        "batch": False,
        "peers": False,
    }
    assert asked.with_learned_options(Instant(NOW + LEARNED_OPTIONS_TTL)) == NODE


def test_the_record_takes_precedence() -> None:
    recorded = subject(replace(NODE, options={"batch": True}))
    recorded.learn({"batch": False}, NOW)
    assert recorded.with_learned_options(NOW).options == {"batch": True}


@pytest.mark.parametrize(
    ("provider", "days", "quota"),
    [
        (Provider(requests_per_month=100_000), 31, 100_000),
        (Provider(requests_per_day=100_000), 1, 100_000),
        (Provider(requests_per_day=1_000), 1, 1_000),
    ],
)
def test_probes_including_full_ones_use_at_most_one_percent_of_a_quota(
    provider: Provider, days: int, quota: int
) -> None:
    learned = subject(replace(NODE, provider=provider))
    interval = probe_interval(provider, Seconds(2.0))
    periods = 40
    now = NOW
    calls = 0
    while now < NOW + periods * days * 86_400:
        if learned.with_learned_options(now) == learned.node:
            learned.learn({"batch": False}, now)
            calls += 14
        now = Instant(now + interval)
        calls = calls + 1
    assert calls / periods <= 0.01 * quota
