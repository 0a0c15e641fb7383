"""When a trusted node loses and regains the preference, in virtual time."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace

from hypothesis import given
from hypothesis import strategies as st

from nodegate.health.outliers import BASE_EJECTION, FORGET_AFTER, MAX_EJECTION
from nodegate.model import Instant
from nodegate.model.call_stats import RetryReason
from nodegate.model.preferences import (
    FailedCall,
    LostPreference,
    OverdueCall,
    PreferredOutcome,
    ServedCalls,
)
from nodegate.model.trust import Trust
from nodegate.planner.latency import CONFIRM_AFTER, MIN_CLIENTS, PROBES
from nodegate.planner.preferences import Standings, losses_of, strains_of, update_standings

VOLUNTEERS = ("anna", "bert", "cora")
SERVED = ServedCalls(node_id="own", call_class="write", count=1)


def trust_of(volunteers: Sequence[str]) -> Trust:
    owners = {name: name for name in volunteers}
    return Trust(trusted=frozenset({"own"}), owners=owners, voters=frozenset(volunteers))


def failed(client: int, witness: str | None) -> FailedCall:
    return FailedCall(
        node_id="own", call_class="write", reason=RetryReason.FAILED, client=str(client), witness=witness
    )


OUTAGE = [failed(client, VOLUNTEERS[client % 3]) for client in range(MIN_CLIENTS)]
OVERDUE = [OverdueCall(node_id="own", call_class="write", client=str(each)) for each in range(MIN_CLIENTS)]


def floods(clients: int = 64, witnesses: Sequence[str | None] = (*VOLUNTEERS, None)) -> st.SearchStrategy:
    """The failed calls in each of many seconds."""
    calls = st.builds(failed, st.integers(0, clients - 1), st.sampled_from(witnesses))
    return st.lists(st.lists(calls, min_size=1, max_size=10), min_size=10, max_size=40)


@dataclass
class Daemon:
    """Collects the outcomes once a second."""

    trust: Trust = field(default_factory=lambda: trust_of(VOLUNTEERS))
    now: float = 1000.0
    standings: Standings = field(default_factory=dict)

    def run(self, outcomes: Iterable[PreferredOutcome] = (), seconds: float = 1) -> None:
        for _ in range(int(seconds)):
            self.now += 1
            self.standings = update_standings(
                self.standings, outcomes, {"main": self.trust}, Instant(self.now)
            )

    @property
    def lost(self) -> list[LostPreference]:
        return [each for each in losses_of(self.standings) if each.regained_at is None]

    @property
    def is_strained(self) -> bool:
        return any(each.until > self.now for each in strains_of(self.standings, {"main": self.trust}))

    def lose(self) -> LostPreference:
        self.run(OUTAGE, CONFIRM_AFTER + 1)
        (loss,) = self.lost
        return loss

    def recover(self) -> None:
        self.run(seconds=self.lost[0].trial_at - self.now)
        self.run([SERVED], PROBES)
        assert not self.lost


def test_a_node_loses_only_the_failing_class_and_only_after_a_few_seconds() -> None:
    daemon = Daemon()
    outcomes = [*OUTAGE, replace(SERVED, call_class="heavy")]
    daemon.run(outcomes, CONFIRM_AFTER)
    assert not daemon.lost
    daemon.run(outcomes)
    assert [(each.node_id, each.pool, each.call_class) for each in daemon.lost] == [("own", "main", "write")]


def test_a_blip_costs_no_preference_and_is_forgotten() -> None:
    daemon = Daemon()
    daemon.run(OUTAGE, 2)
    for _ in range(100):
        daemon.run()
        assert not daemon.lost
    assert daemon.standings == {}


@given(floods(), st.integers(1, int(CONFIRM_AFTER)))
def test_a_node_that_keeps_serving_keeps_the_preference(flood: list[list[FailedCall]], period: int) -> None:
    daemon = Daemon()
    for second, calls in enumerate(flood):
        daemon.run([*calls, SERVED] if second % period == 0 else calls)
        assert not daemon.lost


@given(floods(clients=MIN_CLIENTS - 1) | floods(witnesses=["anna"]))
def test_a_few_clients_or_one_volunteer_achieve_nothing(flood: list[list[FailedCall]]) -> None:
    daemon = Daemon()
    for calls in flood:
        daemon.run(calls)
        assert not daemon.lost
        assert not daemon.is_strained


def test_a_pools_only_volunteer_suffices_as_a_witness() -> None:
    daemon = Daemon(trust_of(["anna"]))
    daemon.run([failed(client, "anna") for client in range(MIN_CLIENTS)], CONFIRM_AFTER + 1)
    assert daemon.lost


def test_calls_that_cannot_be_repeated_need_no_witness() -> None:
    daemon = Daemon()
    daemon.run([failed(client, None) for client in range(MIN_CLIENTS)], CONFIRM_AFTER + 1)
    assert daemon.lost


@given(st.integers(0, 1000))
def test_the_next_trial_is_near_however_long_the_outage_has_lasted(seconds: int) -> None:
    daemon = Daemon()
    since = daemon.lose().since
    daemon.run(OUTAGE, seconds)
    (loss,) = daemon.lost
    assert loss.since == since
    assert loss.trial_at <= daemon.now + BASE_EJECTION
    daemon.recover()


def test_each_relapse_doubles_the_wait_at_most_a_limit_until_it_is_forgotten() -> None:
    daemon = Daemon()
    waits = []
    for _ in range(7):
        waits.append(daemon.lose().trial_at - daemon.now)
        daemon.recover()
    assert waits == [10, 20, 40, 80, 160, MAX_EJECTION, MAX_EJECTION]
    daemon.run(seconds=FORGET_AFTER)
    assert daemon.standings == {}


def test_a_loss_without_further_calls_expires() -> None:
    daemon = Daemon()
    daemon.run(seconds=daemon.lose().expires_at - daemon.now - 1)
    assert daemon.lost
    daemon.run()
    assert not daemon.lost


def test_a_node_is_strained_while_it_fails_some_calls_and_just_after_a_loss() -> None:
    daemon = Daemon()
    daemon.run([*OUTAGE, SERVED], 30)
    assert daemon.is_strained
    daemon.run([SERVED], BASE_EJECTION)
    assert not daemon.is_strained
    daemon.lose()
    daemon.recover()
    assert daemon.is_strained
    daemon.run([SERVED], BASE_EJECTION)
    assert not daemon.is_strained


def test_a_node_that_is_no_longer_trusted_is_forgotten() -> None:
    daemon = Daemon()
    daemon.lose()
    daemon.trust = replace(daemon.trust, trusted=frozenset())
    daemon.run()
    assert daemon.standings == {}


def test_overdue_calls_strain_a_node_until_it_serves_one_but_never_cause_a_loss() -> None:
    daemon = Daemon()
    daemon.run(OVERDUE, CONFIRM_AFTER)
    assert not daemon.is_strained
    daemon.run(OVERDUE, 60)
    assert (daemon.is_strained, daemon.lost) == (True, [])
    daemon.run([SERVED, *OVERDUE])
    assert not daemon.is_strained


def test_a_strain_from_overdue_calls_needs_several_clients_and_expires() -> None:
    daemon = Daemon()
    daemon.run(OVERDUE[1:], 60)
    assert not daemon.is_strained
    daemon.run(OVERDUE)
    assert daemon.is_strained
    daemon.run(seconds=BASE_EJECTION)
    assert daemon.standings == {}
