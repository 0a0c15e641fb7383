"""The application under Textual's pilot, against a real admin API."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import pytest
from textual.pilot import Pilot
from textual.widgets import DataTable, Input, Static, TabbedContent

from nodegate.cli.shared.client import AdminClient
from nodegate.cli.shared.connection import Target
from nodegate.cli.top.app import Top
from nodegate.cli.top.dialogs import Action, Confirm, Help, action_for
from nodegate.cli.top.feed import Feed, TopData
from nodegate.errors import Unavailable
from nodegate.haproxy.runtime.tables import ClientCount, Tables
from nodegate.model import Intent, Status
from nodegate.views.models import NodesDocument, StatusDocument
from nodegate.views.nodes import node_rows
from support import until
from support.daemon.daemon_double import TOKEN, DaemonDouble, a_verdict, an_iri, served
from support.daemon.planning import a_server


class Flaky(AdminClient):
    """The real client, whose connection a test can cut."""

    cut = False

    def status(self) -> StatusDocument:
        if self.cut:
            raise Unavailable("cannot connect to nodegate at the test")
        return super().status()


@pytest.fixture
def daemon() -> DaemonDouble:
    daemon = DaemonDouble()
    daemon.add(an_iri("iri-1"), a_verdict("iri-1"), a_server("iri-1"))
    daemon.add(an_iri("iri-2"), a_verdict("iri-2", Status.DOWN, reasons=("refuses",)), a_server("iri-2"))
    daemon.add(an_iri("iri-3"), a_verdict("iri-3"), a_server("iri-3"))
    return daemon


@pytest.fixture
def client(daemon: DaemonDouble) -> Iterator[Flaky]:
    with served(daemon) as url:
        yield Flaky(Target(url=url, token=TOKEN))


class Recorded(Top):
    """Keeps its messages, which vanish from the screen after some seconds."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.messages: list[str] = []

    def notify(self, message: str, **options: Any) -> None:
        self.messages.append(message)
        super().notify(message, **options)


@asynccontextmanager
async def running(
    client: Flaky, *, size: tuple[int, int] = (80, 24)
) -> AsyncIterator[tuple[Recorded, Pilot[None]]]:
    feed = Feed(client, time.monotonic)
    app = Recorded(client, feed, feed.read(), interval=0.5)
    app.animation_level = "none"  # each key would wait for the end of all movements
    async with app.run_test(size=size) as pilot:
        await pilot.pause()
        yield app, pilot


def column(app: Top, pane: str, place: int = 0) -> list[str]:
    table = app.query_one(f"#{pane}-table", DataTable)
    return [str(table.get_row_at(row)[place]) for row in range(table.row_count)]


def text_of(app: Top, name: str) -> str:
    return str(app.query_one(f"#{name}", Static).render())


def chosen(app: Top, pane: str = "nodes") -> str:
    return column(app, pane)[app.query_one(f"#{pane}-table", DataTable).cursor_row]


async def test_columns_give_way_to_the_reasons_and_return_in_a_wider_terminal(
    client: Flaky, daemon: DaemonDouble
) -> None:
    reason = "1,000,000 milestones ahead of the pool's tip 1,500,012"
    daemon.add(an_iri("192.0.2.101-14265"), a_verdict("192.0.2.101-14265", Status.DOWN, reasons=(reason,)))
    async with running(client) as (app, pilot):
        table = app.query_one("#nodes-table", DataTable)

        def lines(*numbers: int) -> str:
            return " ".join(word for number in numbers for word in table.render_line(number).text.split())

        await until(lambda: reason in lines(2, 3), what="the whole reason is visible, on two lines")
        assert "HEIGHT" not in lines(0)
        await pilot.resize_terminal(160, 24)
        await until(lambda: "TIER HEIGHT" in lines(0) and reason in lines(2), what="all columns are back")


async def test_keys_switch_panes_rows_and_sort_orders_as_the_help_describes(
    client: Flaky, daemon: DaemonDouble
) -> None:
    daemon.add(
        an_iri("iri-4"),
        a_verdict("iri-4", Status.DOWN, reasons=(f"[bold]\x1b[2J boo{'!' * 100}",)),
        a_server("iri-4"),
    )
    async with running(client) as (app, pilot):
        assert column(app, "nodes") == ["iri-2", "iri-4", "iri-1", "iri-3"]  # sick ones first
        assert column(app, "nodes", 1) == ["down", "down", "up", "up"]
        assert "4 nodes: 2 up" in text_of(app, "head")
        # At 80 columns the reasons stay in the table; a text that is cut off there is repeated below it.
        table = app.query_one("#nodes-table", DataTable)
        await until(lambda: "refuses" in table.render_line(1).text, what="why it is down")
        await pilot.press("down")
        await until(lambda: "iri-4: [bold]" in text_of(app, "detail"), what="why the next one is down")
        assert "\x1b" not in text_of(app, "detail")
        for key, node in (("end", "iri-3"), ("home", "iri-2"), ("pagedown", "iri-3"), ("up", "iri-1")):
            await pilot.press(key)
            assert chosen(app) == node, key
        assert not app.query_one("#detail", Static).display  # it is well

        for key, pane in (
            ("tab", "methods"),
            ("shift+tab", "nodes"),
            ("shift+tab", "pools"),
            ("4", "events"),
        ):
            await pilot.press(key)
            assert app.query_one("#panes", TabbedContent).active == pane
        await until(lambda: "keeps no events" in text_of(app, "note"), what="why there are no events")

        await pilot.press("1")
        for _ in range(20):
            if "by node" in text_of(app, "note"):
                break
            await pilot.press("o")
        assert column(app, "nodes") == ["iri-1", "iri-2", "iri-3", "iri-4"]
        await pilot.press("O")
        assert column(app, "nodes") == ["iri-4", "iri-3", "iri-2", "iri-1"]
        assert "reversed" in text_of(app, "note")

        await pilot.press("question_mark", "tab")
        assert isinstance(app.screen, Help)
        await pilot.press("escape")
        assert not isinstance(app.screen, Help)
        assert app.query_one("#panes", TabbedContent).active == "nodes"
        await pilot.press("q")
        await pilot.pause()
        assert not app.is_running or app._exit


async def test_a_filter_hides_rows_until_escape_and_its_letters_are_not_shortcuts(client: Flaky) -> None:
    async with running(client) as (app, pilot):
        await pilot.press("slash", *"REFUS")
        await until(lambda: column(app, "nodes") == ["iri-2"], what="the filter counts")
        await pilot.press("enter")
        assert not app.query_one("#filter", Input).display
        assert "2 hidden" in text_of(app, "note")
        await pilot.press("escape")
        await until(lambda: len(column(app, "nodes")) == 3, what="all rows are back")
        await pilot.press("slash", *"dq", "slash", "2")
        assert app.query_one("#filter", Input).value == "dq/2"
        assert not isinstance(app.screen, Confirm)
        assert column(app, "nodes") == []
        await pilot.press("tab")
        assert not app.query_one("#filter", Input).display
        assert app.query_one("#panes", TabbedContent).active == "methods"


async def test_nodes_are_drained_and_clients_banned_only_after_a_yes(
    client: Flaky, daemon: DaemonDouble
) -> None:
    busy = ClientCount(
        client="192.0.2.9",
        kind="iri",
        key=None,
        requests=9,
        rate=1,
        concurrent=0,
        cost_10s=5,
        cost_1m=70,
        refusals_1m=0,
    )
    daemon.firewall.counts = Tables(clients=(busy,))

    def intent() -> Intent:
        return daemon.registry.nodes["iri-1"].intent

    async with running(client) as (app, pilot):
        await pilot.press("b")
        assert not isinstance(app.screen, Confirm)
        assert app.messages == ["choose a client in the third pane"]
        await pilot.press("down")
        for no in ("escape", "enter"):
            await pilot.press("d")
            assert isinstance(app.screen, Confirm)
            await pilot.press(no)
            assert not isinstance(app.screen, Confirm)
        assert intent() is Intent.SERVE
        await pilot.press("d", "y")
        await until(lambda: intent() is Intent.DRAIN, what="the intent is stored")
        await until(lambda: "up (drain)" in column(app, "nodes", 1), what="the drain is shown")
        app.query_one("#nodes-table", DataTable).move_cursor(row=column(app, "nodes").index("iri-1"))
        await pilot.press("s", "y")
        await until(lambda: intent() is Intent.SERVE, what="it may serve again")
        daemon.registry.lost = "the disk is full"
        await pilot.press("d", "y")
        await until(lambda: any("the disk is full" in text for text in app.messages), what="the refusal")

        await pilot.press("3")
        await until(lambda: column(app, "clients") == ["192.0.2.9"], what="the client is shown")
        await pilot.press("b", "y")
        await until(
            lambda: [one.client for one in daemon.firewall.counts.bans] == ["192.0.2.9"], what="it is banned"
        )
        await until(lambda: column(app, "clients", 7) == ["11-14 22:23"], what="the ban is shown")
        daemon.firewall.counts = replace(daemon.firewall.counts, clients=())  # it asks nothing any more
        await until(lambda: column(app, "clients", 2) == ["0"], what="it is shown though it asks nothing")
        await pilot.press("b")
        assert not isinstance(app.screen, Confirm)
        await until(lambda: any("is banned already" in text for text in app.messages), what="why not")
        await pilot.press("u", "y")
        await until(lambda: daemon.firewall.counts.bans == (), what="the ban is lifted")
        await until(lambda: column(app, "clients") == [], what="it is gone from the pane")


async def test_updates_keep_the_cursor_on_its_node_and_a_lost_connection_is_shown(
    client: Flaky, daemon: DaemonDouble
) -> None:
    async with running(client) as (app, pilot):
        await pilot.press("down")
        daemon.add(an_iri("aaa"), a_verdict("aaa", Status.DOWN), a_server("aaa"))
        await until(lambda: "aaa" in column(app, "nodes"), what="the node appears")
        assert chosen(app) == "iri-1"
        client.cut = True
        await until(lambda: "connection lost" in text_of(app, "head"), what="the lost connection is shown")
        assert "cannot connect to nodegate" in text_of(app, "head")
        assert len(column(app, "nodes")) == 4
        client.cut = False
        await until(lambda: "connection lost" not in text_of(app, "head"), what="it is back")
        assert "4 nodes" in text_of(app, "head")


@pytest.mark.parametrize(
    ("pane", "name"), [("methods", "drain"), ("clients", "serve"), ("nodes", "ban"), ("events", "unban")]
)
def test_a_key_without_a_selection_prompts_for_one(daemon: DaemonDouble, pane: str, name: str) -> None:
    data = TopData(
        status=StatusDocument.model_construct(), nodes=NodesDocument(nodes=node_rows(daemon.snapshot)).nodes
    )
    assert str(action_for(name, data, pane, "iri-1")).startswith("choose a ")


def test_the_prompt_warns_when_no_other_node_would_serve(daemon: DaemonDouble) -> None:
    rows = NodesDocument(nodes=node_rows(daemon.snapshot)).nodes
    status = StatusDocument.model_construct()
    for nodes, warned in ((rows, False), (rows[:1], True)):
        action = action_for("drain", TopData(status=status, nodes=nodes), "nodes", "iri-1")
        assert isinstance(action, Action)
        assert ("clients will get errors" in action.question) is warned
