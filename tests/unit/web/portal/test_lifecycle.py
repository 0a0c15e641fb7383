"""Each change of a registration is one event, whoever made it."""

from __future__ import annotations

import pytest

from nodegate.model import Instant, Status
from nodegate.web.portal.lifecycle import registration_event
from nodegate.web.portal.queries import listed
from nodegate.web.portal.records import Registration, State
from support.daemon.portal_double import Browser, Rig, link_in


def new_events(rig: Rig) -> list[tuple[str, object]]:
    """Kind and state of the events since the last call."""
    found = [(event.kind.value, event.data.get("state")) for event in rig.events]
    rig.events.clear()
    return found


async def test_a_confirmed_registration_emits_an_event_and_an_unconfirmed_one_does_not(
    rig: Rig, browser: Browser
) -> None:
    await browser.register(rig.node.url)
    [mail] = await rig.post()
    assert rig.events == []
    await browser.press(link_in(mail))
    [event] = rig.events
    [row] = await rig.service.store.transact(listed)
    assert (event.kind.value, event.subject, event.at) == (
        "registered",
        f"registration/{row.id}",
        rig.clock.now(),
    )
    assert event.text == f"{rig.node.url} is registered and may join the pool main"
    assert (event.data["url"], event.data["pool"], event.data["state"]) == (rig.node.url, "main", "approved")
    assert "owner@example.org" not in repr(event)
    await browser.press(link_in(mail))
    assert len(rig.events) == 1


@pytest.mark.parametrize("rig", [{"approval": True}], indirect=True)
async def test_approval_emits_one_event_and_rejection_one_with_its_reason(rig: Rig, browser: Browser) -> None:
    await browser.register(rig.node.url)
    await browser.press(link_in((await rig.post())[0]))
    assert "is waiting for approval" in rig.events[0].text
    assert new_events(rig) == [("registered", "waiting")]
    [row] = await rig.service.store.transact(listed)
    await rig.service.operator.approve(row.id)
    assert new_events(rig) == [("registration", "approved")]
    await rig.service.operator.reject(row.id, "members only")
    assert rig.events[0].text == f"the registration of {rig.node.url} is rejected: members only"
    assert new_events(rig) == [("registration", "rejected")]


async def test_a_ban_an_owners_departure_and_a_removal_for_downtime_emit_events(
    rig: Rig, browser: Browser
) -> None:
    async def join() -> str:
        rig.registry.nodes.clear()
        await browser.register(rig.node.url)
        await browser.press(link_in((await rig.post())[-1]))
        [name] = rig.registry.nodes
        rig.statuses = {name: Status.UP, "other": Status.UP}
        await rig.service.watch.check_all()
        assert new_events(rig) == [("registered", "approved")]
        return name

    await join()
    [row] = await rig.service.store.transact(lambda db: listed(db, (State.ACTIVE,)))
    await browser.get("/mine")
    await browser.send(f"/mine/{row.id}/leave")
    assert new_events(rig) == [("registration", "left")]
    name = await join()
    rig.statuses[name] = Status.DOWN
    for _ in range(2):
        await rig.service.watch.check_all()
        rig.clock.forward(8 * 86_400.0)
    await rig.service.watch.check_all()
    assert "down for too long: it is ill" in rig.events[0].text
    assert new_events(rig) == [("registration", "removed")]
    await join()
    await rig.service.operator.ban("@example.org", "noise")
    assert set(new_events(rig)) == {("registration", "banned"), ("registration-ban", None)}


async def test_a_ban_is_audited_but_ending_an_unconfirmed_registration_emits_no_event(
    rig: Rig, browser: Browser
) -> None:
    await browser.register(rig.node.url)
    await rig.service.operator.ban("@example.org", "noise")
    assert new_events(rig) == [("registration-ban", None)]


@pytest.mark.parametrize("state", [State.APPROVED, State.REJECTED, State.BANNED, State.LEFT, State.REMOVED])
def test_untrusted_text_is_data_and_not_a_format_string(state: State) -> None:
    registration = Registration(
        id="1",
        email="o@example.org",
        url="http://{kind}.example/{0}",
        address="192.0.2.1",
        counted_as="192.0.2.1",
        kind="iri",
        pool="main",
        state=state,
        created_at=Instant(0.0),
        reason="{url}<b>",
    )
    event = registration_event(registration, Instant(1.0))
    assert "http://{kind}.example/{0}" in event.text
    assert event.severity is event.kind.severity
