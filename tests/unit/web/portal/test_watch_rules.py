"""What becomes of a registered node: weight, outages, removal. Pure."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.model import Instant, Intent, Node, NodeHealth, Seconds, Status
from nodegate.settings.sections import PortalSettings
from nodegate.web.portal.lifecycle import MAX_CREDITED_SECONDS, NodeState, next_state, probation_weight
from nodegate.web.portal.records import Mail, MailKind, Registration, State

NOW = Instant(1_700_000_000.0)
PORTAL = PortalSettings(tell_after=100, remove_after=1000, probation=1000)
ACTIVE = Registration(
    id="r1",
    email="o@example.org",
    url="http://8.8.8.8:14265",
    address="8.8.8.8",
    counted_as="8.8.8.8",
    kind="iri",
    pool="main",
    state=State.ACTIVE,
    created_at=NOW,
    node_id="n",
    weight=10,
    joined_at=NOW,
)


def seen(status: Status | None, intent: Intent = Intent.SERVE, *, fleet_up: bool = True) -> NodeState:
    node = Node(id="n", url=ACTIVE.url, kind="iri", intent=intent)
    verdict = (
        None if status is None else NodeHealth(node_id="n", status=status, since=NOW, reasons=("it is ill",))
    )
    return NodeState(node=node, health=verdict, fleet_up=fleet_up)


def after(
    registration: Registration, what: NodeState, at: float = 0.0, elapsed: float = 2.0
) -> tuple[Registration, Mail | None]:
    return next_state(registration, what, Instant(NOW + at), Seconds(elapsed), PORTAL)


@given(st.floats(0, 1e7), st.floats(0, 1e7), st.floats(0, 1e6), st.floats(0.01, 1), st.integers(1, 256))
@settings(max_examples=200)
def test_the_weight_never_falls_with_proven_time_never_is_zero_and_ends_at_the_whole(
    one: float, other: float, probation: float, first: float, whole: int
) -> None:
    portal = PortalSettings(probation=probation, first_weight=first, weight=whole)
    less, more = sorted((one, other))
    assert 1 <= probation_weight(Seconds(less), portal) <= probation_weight(Seconds(more), portal) <= whole
    assert probation_weight(Seconds(probation), portal) == whole


def test_the_weight_is_written_a_few_times_only() -> None:
    weights = [probation_weight(Seconds(second), PORTAL) for second in range(1001)]
    assert weights[0] == 10
    assert len(set(weights)) == 11


def test_a_gap_without_observations_earns_only_bounded_credit() -> None:
    before = replace(ACTIVE, proven=Seconds(5))
    assert after(before, seen(Status.UP), elapsed=86_400)[0].proven == 5 + MAX_CREDITED_SECONDS
    assert after(before, seen(Status.UP), elapsed=-2)[0].proven == 5


@pytest.mark.parametrize("status", [Status.UP, Status.DEGRADED])
def test_time_in_service_is_proven(status: Status) -> None:
    found, mail = after(ACTIVE, seen(status))
    assert (found.proven, mail) == (2, None)


@pytest.mark.parametrize("what", [seen(Status.UP, Intent.DRAIN), seen(None), seen(Status.DOWN)])
def test_no_other_time_is(what: NodeState) -> None:
    found, mail = after(ACTIVE, what)
    assert (found.proven, mail) == (0, None)


def test_an_outage_and_its_end_each_send_one_mail() -> None:
    first, mail = after(ACTIVE, seen(Status.DOWN))
    assert (first.out_since, mail) == (NOW, None)
    assert after(first, seen(Status.DOWN), 99)[1] is None
    notified, mail = after(first, seen(Status.DOWN), 100)
    assert mail is not None
    assert (mail.kind, mail.detail, mail.recipient) == (MailKind.OUT, "it is ill", "o@example.org")
    assert after(notified, seen(Status.DOWN), 500)[1] is None
    back, mail = after(notified, seen(Status.UP), 600)
    assert mail is not None
    assert (mail.kind, back.out_since, back.told_at) == (MailKind.BACK, None, None)
    assert after(first, seen(Status.UP), 50)[1] is None  # a short one is not worth a mail


def test_a_node_that_stays_out_is_removed_but_not_while_the_whole_fleet_is_out() -> None:
    out = replace(ACTIVE, out_since=NOW, told_at=NOW)
    kept, mail = after(out, seen(Status.DOWN, fleet_up=False), 5000)
    assert (kept.state, mail) == (State.ACTIVE, None)
    gone, mail = after(out, seen(Status.DOWN), 1000)
    assert mail is not None
    assert (gone.state, mail.kind) == (State.REMOVED, MailKind.REMOVED)
    assert "it is ill" in gone.reason


def test_a_node_of_which_nothing_is_known_is_neither_out_nor_back_nor_removed() -> None:
    out = replace(ACTIVE, out_since=NOW, told_at=NOW)
    assert after(out, seen(Status.UNKNOWN), 1e6) == (out, None)
    assert after(ACTIVE, seen(Status.UNKNOWN), 1e6) == (ACTIVE, None)


@pytest.mark.parametrize("tell_after", [100.0, 5000.0])
def test_an_owner_who_was_not_warned_in_time_is_warned_before_the_node_is_removed(tell_after: float) -> None:
    """As after a gateway that was stopped for weeks."""
    portal = PORTAL.model_copy(update={"tell_after": tell_after})
    lead = min(tell_after, 1000.0)
    out = replace(ACTIVE, out_since=NOW)
    notified, mail = next_state(out, seen(Status.DOWN), Instant(NOW + 1e6), Seconds(2.0), portal)
    assert mail is not None
    assert (notified.state, mail.kind) == (State.ACTIVE, MailKind.OUT)
    kept, mail = next_state(notified, seen(Status.DOWN), Instant(NOW + 1e6 + lead - 1), Seconds(2.0), portal)
    assert (kept.state, mail) == (State.ACTIVE, None)
    gone, _ = next_state(notified, seen(Status.DOWN), Instant(NOW + 1e6 + lead), Seconds(2.0), portal)
    assert gone.state is State.REMOVED


@pytest.mark.parametrize(
    "what", [seen(Status.UP, Intent.REMOVE), NodeState(node=None, health=None, fleet_up=True)]
)
def test_the_owner_is_notified_when_an_operator_removes_the_node(what: NodeState) -> None:
    gone, mail = after(ACTIVE, what)
    assert mail is not None
    assert (gone.state, mail.kind) == (State.REMOVED, MailKind.REMOVED)
