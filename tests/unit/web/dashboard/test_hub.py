from __future__ import annotations

import asyncio

import pytest

from nodegate.errors import Unavailable
from nodegate.haproxy.runtime.tables import Tables
from nodegate.web.dashboard import hub as hubs
from nodegate.web.dashboard.hub import Hub, LiveData
from nodegate.web.dashboard.sessions import Sessions
from support import running, until
from support.daemon.daemon_double import DaemonDouble, a_verdict, an_iri
from support.daemon.planning import a_server


@pytest.fixture
def daemon() -> DaemonDouble:
    daemon = DaemonDouble()
    daemon.add(an_iri("a"), a_verdict("a"), a_server("a"))
    return daemon


@pytest.fixture
def hub(daemon: DaemonDouble) -> Hub:
    sessions = Sessions(idle=60, max_age=600, is_current=lambda role, proof: True)
    return Hub(daemon.context(), sessions, lambda: 0.0)


async def test_a_look_shows_what_the_daemon_knows(hub: Hub, daemon: DaemonDouble) -> None:
    data = await hub.latest()
    assert list(data.rows) == ["a"]
    assert data.status.state == "ok"
    assert data.tables is not None
    daemon.add(an_iri("b"))
    assert list((await hub.latest()).rows) == ["a"]  # fresh enough
    daemon.clock.forward(hubs.DATA_TTL)
    assert list((await hub.latest()).rows) == ["a", "b"]
    daemon.add(an_iri("c"))
    daemon.clock.forward(-3600.0)  # somebody sets it right
    assert list((await hub.latest()).rows) == ["a", "b", "c"]


async def test_rows_are_made_once_for_one_snapshot(hub: Hub) -> None:
    assert (await hub.refresh()).rows is (await hub.refresh()).rows


async def test_an_unreachable_haproxy_is_reported_and_hides_no_nodes(hub: Hub, daemon: DaemonDouble) -> None:
    daemon.firewall.lost = "HAProxy does not answer"
    data = await hub.refresh()
    assert data.tables is None
    assert data.tables_error == "HAProxy does not answer"
    assert list(data.rows) == ["a"]
    daemon.firewall.lost = None
    await hub.refresh(whole=True)
    assert (await hub.latest()).tables is not None


async def test_the_state_is_read_for_who_comes_and_not_for_who_has_left(hub: Hub) -> None:
    seen: list[LiveData] = []
    there = [False]
    hub.subscribe("page", seen.append, lambda: there[0])
    await hub.update_pages()
    assert seen == []
    ready = hub._data
    assert ready is not None, "a page that was built in advance would wait for it"
    there[0] = True
    await hub.update_pages()
    there[0] = False
    last = hub._data
    await hub.update_pages()
    assert (len(seen), hub._data) == (1, last)
    hub.unsubscribe("page")
    await hub.update_pages()
    assert (len(seen), hub._data) == (1, None)


async def test_a_page_that_fails_does_not_take_others_with_it(
    hub: Hub, caplog: pytest.LogCaptureFixture
) -> None:
    seen: list[LiveData] = []

    def broken(data: LiveData) -> None:
        raise KeyError("x")

    hub.subscribe("broken", broken, lambda: True)
    hub.subscribe("good", seen.append, lambda: True)
    await hub.update_pages()
    await hub.update_pages()
    assert len(seen) == 2
    assert caplog.text.count("a page of the dashboard failed") == 1


async def test_nothing_is_read_while_no_page_is_open(
    hub: Hub, daemon: DaemonDouble, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hubs, "UPDATE_INTERVAL", 0.01)
    seen: list[LiveData] = []
    async with running(hub.run()):
        await asyncio.sleep(0)
        assert hub._data is None
        hub.subscribe("page", seen.append, lambda: True)
        await until(lambda: len(seen) > 2, what="the page is shown what happens")
        hub.unsubscribe("page")
        assert not hub._has_pages.is_set()


async def test_a_failed_update_is_logged_and_the_next_one_is_shown(
    hub: Hub, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(hubs, "UPDATE_INTERVAL", 0.01)
    seen: list[LiveData] = []
    real = hub.refresh
    faults = [KeyError("x"), Unavailable("away")]

    async def refresh() -> LiveData:
        if faults:
            raise faults.pop(0)
        return await real()

    monkeypatch.setattr(hub, "refresh", refresh)
    hub.subscribe("page", seen.append, lambda: True)
    task = asyncio.create_task(hub.run())
    try:
        await until(lambda: seen, what="the page is shown what happens")
    finally:
        task.cancel()
    assert "because of an internal error" in caplog.text
    assert "the dashboard cannot be updated: away" in caplog.text


async def test_a_look_that_began_before_an_action_does_not_hide_what_that_changed(
    hub: Hub, daemon: DaemonDouble, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads = asyncio.Event()
    read = daemon.firewall.tables

    async def slow(**_: object) -> Tables:
        found = await read()
        reads.set()
        await asyncio.sleep(0.05)
        return found

    monkeypatch.setattr(daemon.firewall, "tables", slow)
    early = asyncio.create_task(hub.refresh(whole=True))
    await reads.wait()
    await daemon.firewall.ban("198.51.100.1", 60)
    await hub.refresh(whole=True)
    await early
    tables = (await hub.latest()).tables
    assert tables is not None
    assert [ban.client for ban in tables.bans] == ["198.51.100.1"]


async def test_a_periodic_update_that_overtakes_an_action_does_not_hide_what_that_changed(
    hub: Hub, daemon: DaemonDouble, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hubs, "UPDATES_PER_TABLE_READ", 1000)
    await hub.refresh()
    reading = asyncio.Event()
    overtaken = asyncio.Event()
    read = daemon.firewall.tables

    async def slow(**_: object) -> Tables:
        reading.set()
        await overtaken.wait()
        return await read()

    monkeypatch.setattr(daemon.firewall, "tables", slow)
    await daemon.firewall.ban("198.51.100.1", 60)
    after_action = asyncio.create_task(hub.refresh(whole=True))
    await reading.wait()
    daemon.add(an_iri("b"))
    await hub.refresh()
    overtaken.set()
    data = await after_action
    assert data.tables is not None
    assert [ban.client for ban in data.tables.bans] == ["198.51.100.1"]
    assert list(data.rows) == ["a", "b"]


async def test_clients_are_ranked_only_while_a_page_lists_them(
    hub: Hub, daemon: DaemonDouble, monkeypatch: pytest.MonkeyPatch
) -> None:
    wanted = []

    async def read(*, top: int, also: object) -> Tables:
        wanted.append(top)
        return Tables()

    monkeypatch.setattr(daemon.firewall, "tables", read)
    for name, top in (("overview", 0), ("clients", 500)):
        hub.subscribe(name, lambda _: None, lambda: True, top)
        await hub.refresh(whole=True)
    assert wanted == [0, 500]
