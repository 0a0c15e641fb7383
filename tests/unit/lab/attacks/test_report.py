"""What counts as harm."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.lab.attacks.catalogue import ATTACKS
from nodegate.lab.attacks.report import (
    MAX_FAILED_SHARE,
    AttackCounters,
    AttackReport,
    Campaign,
    is_worse,
)
from nodegate.lab.load import LoadReport
from nodegate.model import Seconds

FORBIDDEN = next(attack for attack in ATTACKS if attack.forbidden)
LIMITED = next(attack for attack in ATTACKS if not attack.forbidden)


def seen(*, ok: int = 400, failed: int = 0, p99: float = 0.2) -> LoadReport:
    return LoadReport(ok=ok, failed=Counter(timeout=failed), latencies=Counter({p99: ok} if ok else {}))


QUIET = seen()


def report(**changes: Any) -> AttackReport:
    made = AttackReport(
        attack=FORBIDDEN,
        sent=AttackCounters(sent=10, by_status={403: 10}, by_rule={"method-denied": 10}),
        quiet={"reads": QUIET},
        during={"reads": QUIET},
        already_harmed=frozenset(),
        seconds=Seconds(4.0),
    )
    return replace(made, **changes)


@pytest.mark.parametrize(
    ("during", "harm"),
    [
        (seen(), False),
        (seen(p99=0.39), False),
        (seen(p99=0.41), True),
        (seen(failed=4), False),
        (seen(ok=396, failed=4), False),
        (seen(failed=5), True),
        (seen(ok=0, failed=3), True),
        (seen(ok=0), True),
    ],
)
def test_harm_is_twice_the_p99_or_one_in_a_hundred_lost(during: LoadReport, harm: bool) -> None:
    assert is_worse(during, QUIET) is harm


def test_a_tenth_of_a_second_is_the_machines_own_noise() -> None:
    quick = seen(p99=0.003)
    assert not is_worse(seen(p99=0.1), quick)
    assert is_worse(seen(p99=0.11), quick)


@given(ok=st.integers(1, 10_000), failed=st.integers(0, 10_000), p99=st.floats(0, 10))
def test_more_failures_and_longer_waits_never_look_better(ok: int, failed: int, p99: float) -> None:
    now = seen(ok=ok, failed=failed, p99=p99)
    if is_worse(now, QUIET):
        assert is_worse(seen(ok=ok, failed=failed + 1, p99=p99), QUIET)
        assert is_worse(seen(ok=ok, failed=failed, p99=p99 + 1), QUIET)
    else:
        assert failed <= MAX_FAILED_SHARE * (ok + failed)


def test_a_refused_attack_is_harmless() -> None:
    assert report().harmless


def test_a_successful_response_to_a_forbidden_request_is_harm() -> None:
    got = report(sent=AttackCounters(sent=10, by_status={403: 9, 200: 1}))
    assert (got.got_through, got.harmless) == (1, False)


def test_silence_after_a_forbidden_request_is_harm() -> None:
    assert report(sent=AttackCounters(sent=1, timed_out=1)).got_through == 1


def test_a_limited_attack_may_be_answered() -> None:
    assert report(attack=LIMITED, sent=AttackCounters(sent=10, by_status={200: 2, 429: 8})).harmless


@pytest.mark.parametrize(
    ("sent", "group", "limited"),
    [
        (AttackCounters(sent=100, by_status={429: 95, 504: 5}), "lookups", True),
        (AttackCounters(sent=100, by_status={429: 95, 504: 5}), "reads", False),
        (AttackCounters(sent=100, by_status={429: 80, 504: 20}), "lookups", False),
        (AttackCounters(sent=100, by_status={504: 90}, timed_out=10), "lookups", False),
        (AttackCounters(sent=100, timed_out=100), "lookups", False),
    ],
)
def test_only_an_attack_that_was_turned_away_and_made_lookups_wait_is_limited(
    sent: AttackCounters, group: str, limited: bool
) -> None:
    stall = next(attack for attack in ATTACKS if attack.delays)
    made = report(attack=stall, sent=sent, quiet={group: QUIET}, during={group: seen(p99=3.0)})
    assert (made.harmless, made.limited, made.tolerated) == (False, limited, limited)
    assert not report(sent=sent, quiet={group: QUIET}, during={group: seen(p99=3.0)}).limited


def test_harm_that_an_earlier_attack_did_is_not_this_ones_but_leaves_it_unproven() -> None:
    late = report(during={"reads": seen(ok=0)}, already_harmed=frozenset({"reads"}))
    assert late.harmed == ()
    assert not late.harmless


def test_one_harmful_attack_makes_the_run_harmful() -> None:
    good = report()
    bad = report(during={"reads": seen(p99=3.0)})
    assert Campaign(url="u", quiet={"reads": QUIET}, reports=(good,)).harmless
    campaign = Campaign(url="u", quiet={"reads": QUIET}, reports=(good, bad))
    document = campaign.document()
    assert not document["harmless"]
    assert [each["harmed"] for each in document["attacks"]] == [[], ["reads"]]
    assert document["quiet"]["reads"]["p99_ms"] == 200.0


def test_a_status_below_400_counts_as_success() -> None:
    sent = AttackCounters(by_status=Counter({200: 1, 399: 2, 400: 4, 503: 8}))
    assert (sent.succeeded, sent.refused) == (3, 12)
