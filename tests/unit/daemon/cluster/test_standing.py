"""Which gateways may be homes, in virtual time."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.daemon.cluster.members import Member
from nodegate.daemon.cluster.standing import (
    READMIT_AFTER,
    SILENT_AFTER,
    Standing,
    Verdict,
    judge,
)
from nodegate.haproxy.config.cluster.standings import GRACE, Heartbeat
from nodegate.model import Instant, Seconds

CUT_OFF, CONNECTED = Standing
ALIVE = Member(id="b", address="192.0.2.2", port=1, started_at=Instant(100.5))
DEAD = replace(ALIVE, alive=False)
LONG = int(3 * GRACE)

Round = tuple[Standing, Member, Heartbeat | None]
"""What a gateway knows in one second: its own standing, and the other's membership and heartbeat."""

standings = st.sampled_from(Standing)
members = st.sampled_from([ALIVE, DEAD])


def beat(standing: Standing = CONNECTED, age: float = 0.5, started: int = 100) -> Heartbeat:
    return Heartbeat(standing=standing, started=started, age=Seconds(age))


def excluded(rounds: Iterable[Round], *, at_first: bool = False) -> list[bool]:
    verdict = Verdict(at_first)
    found = []
    for second, known in enumerate(rounds):
        verdict = judge(verdict, *known, Instant(1000 + second))
        found.append(verdict.is_excluded)
    return found


@given(standings, members)
def test_a_silent_daemon_is_excluded_after_the_grace_time(own: Standing, member: Member) -> None:
    assert excluded((own, member, beat(age=age)) for age in range(LONG)).index(True) == SILENT_AFTER + GRACE


def test_a_new_daemon_does_not_wait_for_a_gateway_that_is_long_dead() -> None:
    assert excluded([(CUT_OFF, DEAD, beat(age=LONG))]) == [True]


@given(st.integers(0, int(GRACE) - 2), st.integers(0, 2))
def test_repeated_restarts_exclude_nobody(down: int, starting: int) -> None:
    restart: list[Round] = [(CONNECTED, DEAD, beat(age=age)) for age in range(down)]
    restart += [(CONNECTED, DEAD, beat(CUT_OFF, started=200))] * starting
    assert not any(excluded([*restart, (CONNECTED, ALIVE, beat())] * 5))


@given(members)
def test_a_gateway_that_is_cut_off_is_excluded_even_if_it_is_listed_as_alive(member: Member) -> None:
    assert excluded([(CONNECTED, member, beat(CUT_OFF))] * LONG).index(True) == GRACE


@given(st.lists(st.tuples(members, st.none() | standings.map(beat)), min_size=LONG))
def test_a_gateway_that_is_cut_off_excludes_no_running_one(
    seen: list[tuple[Member, Heartbeat | None]],
) -> None:
    assert not any(excluded((CUT_OFF, *each) for each in seen))


@given(st.integers(0, int(GRACE) - 1), st.integers(0, int(GRACE) - 1), members)
def test_an_outage_of_the_registry_excludes_nobody(early: int, late: int, member: Member) -> None:
    """The other gateway notices it `early`, and its end `late`."""
    before, during, after = ((own, member, beat(CUT_OFF)) for own in (CONNECTED, CUT_OFF, CONNECTED))
    rounds = [before] * early + [during] * LONG + [after] * late + [(CONNECTED, member, beat())] * LONG
    assert not any(excluded(rounds))


@pytest.mark.parametrize("heartbeat", [None, beat(CUT_OFF), beat(age=LONG)])
def test_an_outage_of_the_registry_readmits_nobody(heartbeat: Heartbeat | None) -> None:
    assert all(excluded([(CUT_OFF, DEAD, heartbeat)] * LONG, at_first=True))


@given(standings, members)
def test_a_returning_gateway_is_readmitted_after_it_has_caught_up(own: Standing, member: Member) -> None:
    assert excluded([(own, member, beat())] * LONG, at_first=True).index(False) == READMIT_AFTER


@pytest.mark.parametrize(
    "heartbeat", [None, beat(age=LONG, started=50)], ids=["none yet", "from before its restart"]
)
def test_a_gateway_without_heartbeats_is_judged_by_its_membership(heartbeat: Heartbeat | None) -> None:
    assert not any(excluded([(CONNECTED, ALIVE, heartbeat)] * LONG))
    assert excluded([(CONNECTED, DEAD, heartbeat)] * LONG).index(True) == GRACE
