"""What the portal's queries find."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from nodegate.model import Instant, Seconds
from nodegate.monitoring.outbox import MAX_RETRY_DELAY
from nodegate.web.portal import queries
from nodegate.web.portal.records import MailKind, Registration, State, mail_to

T0 = Instant(1_700_000_000.0)
DAY = 86_400.0
ONE = Registration(
    id="one",
    email="Ann@example.org",
    url="http://a.example:14265",
    address="192.0.2.1",
    counted_as="192.0.2.1",
    kind="iri",
    pool="main",
    state=State.ACTIVE,
    created_at=T0,
)
NEAR = replace(ONE, id="near", url="http://b.example:14265")
FAR = replace(NEAR, id="far", address="192.0.2.2", counted_as="192.0.2.2")


def later(seconds: float) -> Instant:
    return Instant(T0 + seconds)


@pytest.fixture
async def store(tmp_path: Path) -> AsyncIterator[queries.Store]:
    store = queries.Store(tmp_path / "portal.sqlite")
    yield store
    await store.close()


async def test_nodes_conflict_at_the_same_url_and_when_there_are_too_many_at_one_address(
    store: queries.Store,
) -> None:
    def work(db: queries.DB) -> list[str | None]:
        queries.save(db, ONE)
        found = [
            queries.conflicting(db, registration, per_address=allowed)
            for registration, allowed in (
                (ONE, 1),
                (NEAR, 1),
                (NEAR, 2),
                (FAR, 1),
                (replace(FAR, url=ONE.url), 2),
            )
        ]
        queries.save(db, replace(ONE, state=State.LEFT))
        return [each and each.id for each in (*found, queries.conflicting(db, NEAR, per_address=1))]

    assert await store.transact(work) == [None, "one", None, None, "one", None]


async def test_a_mail_is_due_at_its_time_and_when_a_wrong_clock_has_put_it_off_for_longer_than_any_wait(
    store: queries.Store,
) -> None:
    def work(db: queries.DB) -> list[list[str]]:
        for recipient, waits in (
            ("now", 0.0),
            ("soon", 60.0),
            ("odd", MAX_RETRY_DELAY + queries.MAX_CLOCK_SKEW + 1),
        ):
            queries.add_mail(db, mail_to(replace(ONE, email=recipient), MailKind.WELCOME, later(waits)))
        return [[mail.recipient for mail in queries.due_mails(db, later(at))] for at in (0.0, 60.0)]

    assert await store.transact(work) == [["now", "odd"], ["now", "soon"]]


async def test_the_outbox_reports_the_age_of_its_oldest_mail_and_the_abandoned_ones(
    store: queries.Store,
) -> None:
    def work(db: queries.DB) -> None:
        assert queries.outbox(db, T0) == queries.MailsView(
            waiting=0, oldest_seconds=None, error="", given_up=()
        )
        queries.add_mail(db, mail_to(ONE, MailKind.WELCOME, T0))
        queries.add_mail(db, mail_to(ONE, MailKind.OUT, later(5)))
        one, other = queries.due_mails(db, later(5))
        queries.mail_failed(db, one.id, "no route", later(90))
        queries.mail_failed(db, other.id, "no such mailbox", None)
        assert queries.outbox(db, later(10)) == queries.MailsView(
            waiting=1,
            oldest_seconds=10.0,
            error="no route",
            given_up=("out to Ann@example.org: no such mailbox",),
        )

    await store.transact(work)


async def test_the_confirmation_period_starts_when_its_mail_is_sent(store: queries.Store) -> None:
    def work(db: queries.DB) -> list[Instant | None]:
        notified_at = []
        for kind, state in (
            (MailKind.CONFIRM, State.UNCONFIRMED),
            (MailKind.CONFIRM, State.ACTIVE),
            (MailKind.KNOWN, State.UNCONFIRMED),
        ):
            queries.save(db, replace(ONE, state=state))
            queries.add_mail(db, mail_to(ONE, kind, T0))
            (mail,) = queries.due_mails(db, T0)
            queries.mail_sent(db, mail, later(7))
            notified_at.append(queries.get(db, "one").told_at)
        return notified_at

    assert await store.transact(work) == [later(7), None, None]


@pytest.mark.parametrize(
    ("subject", "applies"),
    [
        ("ann@example.org", True),
        ("@example.org", True),
        ("@example.com", False),
        ("bob@example.org", False),
        ("192.0.2.0/24", True),
        ("192.0.2.2", False),
        ("::/0", False),
        ("0.0.0.0/0", True),
    ],
)
def test_a_ban_applies_to_an_owner_a_mail_domain_or_a_network(subject: str, applies: bool) -> None:
    assert queries.matches(subject, ONE) is applies


async def test_requests_are_counted_within_a_window_and_those_over_the_limit_get_a_retry_delay(
    store: queries.Store,
) -> None:
    def work(db: queries.DB) -> list[Seconds | None]:
        return [
            queries.count_request(db, "a", later(at), limit=2, window=Seconds(60.0))
            for at in (0, 10, 20, 59.5, 60, 65, -DAY, 69)
        ]

    # After the clock went back by a day, the times that it had left do not count.
    assert await store.transact(work) == [None, None, 40.0, 1.0, None, 5.0, None, None]


async def test_expired_rows_are_deleted(store: queries.Store) -> None:
    def work(db: queries.DB) -> tuple[list[str], bool, bool]:
        unconfirmed = replace(ONE, id="unconfirmed", state=State.UNCONFIRMED)
        for registration in (
            ONE,
            unconfirmed,
            replace(unconfirmed, id="warned", told_at=later(1)),
            replace(unconfirmed, id="mailed"),
            replace(ONE, id="ended", state=State.LEFT, ended_at=later(3 * DAY - queries.ENDED_RETENTION)),
            replace(ONE, id="left", state=State.LEFT, ended_at=later(2 * DAY)),
        ):
            queries.save(db, registration)
        queries.add_mail(db, mail_to(replace(ONE, id="mailed"), MailKind.CONFIRM, T0))
        queries.use_link(db, "old", later(2 * DAY))
        queries.use_link(db, "new", later(2 * DAY + 1))
        queries.prune(db, later(2 * DAY), link_life=Seconds(DAY))
        kept = sorted(registration.id for registration in queries.listed(db))
        return kept, queries.link_used(db, "old"), queries.link_used(db, "new")

    assert await store.transact(work) == (["ended", "left", "mailed", "one", "warned"], False, True)
