"""The terminal application: panes, keys, and new data every few seconds."""

from __future__ import annotations

import asyncio
import time
from typing import ClassVar

from rich.text import Text
from textual import work
from textual.app import App, ComposeResult
from textual.binding import Binding, BindingType
from textual.coordinate import Coordinate
from textual.widgets import DataTable, Footer, Input, Static, TabbedContent, TabPane

from nodegate.base.pace import wait_at_most
from nodegate.base.text.formats import span
from nodegate.cli.shared.client import AdminClient
from nodegate.cli.shared.output import clean
from nodegate.cli.top.dialogs import Action, Confirm, Help, action_for
from nodegate.cli.top.feed import Feed, TopData
from nodegate.cli.top.rows import (
    DEFAULT_SORT,
    PANES,
    FittedRows,
    Pane,
    VisibleRows,
    detail,
    fit_rows,
    head,
    sortable,
    visible_rows,
)
from nodegate.errors import NodegateError

SCROLLBAR_WIDTH = 2


class Rows(DataTable[Text]):
    """A table in which Home and End go to the first and last row, like the other navigation keys."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("home", "scroll_top", show=False),
        Binding("end", "scroll_bottom", show=False),
    ]


class Top(App[None]):
    """The application of `nodegate top`. `first` is the initial data, read before the full-screen interface starts."""

    CSS = """
    #head { height: auto; max-height: 3; }
    #detail { height: auto; max-height: 4; }
    #note { height: 1; }
    #filter { height: 1; border: none; padding: 0; display: none; }
    TabbedContent { height: 1fr; }
    TabPane { padding: 0; }
    DataTable { height: 1fr; }
    Confirm, Help { align: center middle; }
    .box { width: auto; max-width: 76; height: auto; padding: 1 2; border: round $primary; background: $surface; }
    .box Static { width: auto; }
    """
    ENABLE_COMMAND_PALETTE = False
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("tab", "turn(1)", "pane", priority=True),
        Binding("shift+tab", "turn(-1)", "pane", show=False, priority=True),
        *(Binding(str(place), f"pane('{pane.id}')", show=False) for place, pane in enumerate(PANES, 1)),
        Binding("d", "change('drain')", "drain"),
        Binding("s", "change('serve')", "serve"),
        Binding("b", "change('ban')", "ban"),
        Binding("u", "change('unban')", "unban"),
        Binding("slash", "filter", "filter", key_display="/", priority=True),
        Binding("o", "sort", "sort"),
        Binding("O", "turn_order", "turn", show=False),
        Binding("r", "reload", "update", show=False),
        Binding("escape", "unfilter", "all", show=False),
        Binding("question_mark", "help", "help", key_display="?"),
        Binding("q", "quit", "quit"),
    ]

    def __init__(self, daemon: AdminClient, feed: Feed, first: TopData, *, interval: float) -> None:
        super().__init__()
        self._daemon = daemon
        self._feed = feed
        self._data = first
        self._interval = interval
        self._lost: tuple[float, str] | None = None
        self._filter_texts = dict.fromkeys(DEFAULT_SORT, "")
        self._sort = dict(DEFAULT_SORT)
        self._reversed = dict.fromkeys(DEFAULT_SORT, False)
        self._on_screen: dict[str, VisibleRows] = {}
        self._fitted: dict[str, FittedRows] = {}
        self._refresh_now = asyncio.Event()

    # --- the screen ---

    def compose(self) -> ComposeResult:
        yield Static(id="head")
        with TabbedContent(id="panes"):
            for pane in PANES:
                with TabPane(pane.title, id=pane.id):
                    yield Rows(id=f"{pane.id}-table", cursor_type="row", zebra_stripes=True)
        yield Input(id="filter", placeholder="show only rows with…")
        yield Static(id="detail")
        yield Static(id="note")
        yield Footer(compact=True)

    def on_mount(self) -> None:
        self._show_data()
        self._table().focus()
        self._poll()

    def on_resize(self) -> None:
        if self._fitted:
            self.call_after_refresh(self._show_data)

    @work(exclusive=True, group="feed")
    async def _poll(self) -> None:
        """Poll forever. A lost connection is shown until the gateway responds again."""
        while True:
            await wait_at_most(self._interval, self._refresh_now.wait())
            self._refresh_now.clear()
            try:
                self._data = await asyncio.to_thread(self._feed.read)
            except NodegateError as error:
                lost_at = self._lost[0] if self._lost else time.monotonic()
                self._lost = (lost_at, str(error))
            else:
                if self._lost is not None:
                    self.notify("reconnected to the gateway")
                self._lost = None
            if not self.is_running:  # exiting: the tables are gone
                return
            self._show_data()

    def _show_data(self) -> None:
        for pane in PANES:
            self._fill_table(pane)
        text = head(self._data, self._daemon.url)
        if self._lost is not None:
            since, why = self._lost
            text = Text(f"connection lost {span(time.monotonic() - since)} ago, trying again\n", "bold red")
            text.append(clean(why).replace("\n", " "))
        self.query_one("#head", Static).update(text)
        self._show_note()

    def _fill_table(self, pane: Pane) -> None:
        """Update a table, cell by cell where its rows stay the same, so that nothing flickers."""
        table = self._table(pane.id)
        before = self._fitted.get(pane.id)
        selected = self._selected_key(pane)
        sort = self._sort[pane.id]
        reverse = self._reversed[pane.id]
        self._on_screen[pane.id] = rows = visible_rows(
            pane, self._data, sort=sort, reverse=reverse, filter_text=self._filter_texts[pane.id]
        )
        self._fitted[pane.id] = now = fit_rows(pane, rows, width=self.size.width - SCROLLBAR_WIDTH, sort=sort)
        if before and (before.keys, before.widths, before.heights) == (now.keys, now.widths, now.heights):
            for index, (old, new) in enumerate(zip(before.cells, now.cells, strict=True)):
                for column, (was, cell) in enumerate(zip(old, new, strict=True)):
                    if was != cell:
                        table.update_cell_at(Coordinate(index, column), cell)
            return
        table.clear(columns=True)
        for title, width in now.widths.items():
            table.add_column(title, width=width)
        for key, cells, height in zip(now.keys, now.cells, now.heights, strict=True):
            table.add_row(*cells, key=key, height=height)
        if selected in now.keys:
            table.move_cursor(row=now.keys.index(selected), animate=False)

    def _show_note(self) -> None:
        pane = self._pane()
        now = self._on_screen[pane.id]
        order = ", reversed" if self._reversed[pane.id] else ""
        first = f"first {len(now.keys)} of " if now.more else ""
        total = len(now.keys) + now.more
        text = Text(
            f"{first}{total:,} row{'' if total == 1 else 's'} by {pane.columns[self._sort[pane.id]].title.lower()}{order}",
            "dim",
        )
        if self._filter_texts[pane.id]:
            text.append(f", with “{clean(self._filter_texts[pane.id])}” ({now.hidden} hidden)", "bold cyan")
        error = self._data.errors.get(pane.id)
        if error:
            text = Text(clean(error).replace("\n", " "), "yellow")
        elif not now.keys and not now.hidden:
            text = Text(pane.empty, "dim")
        self.query_one("#note", Static).update(text)
        self._show_detail()

    def _show_detail(self) -> None:
        pane = self._pane()
        table = self._table()
        key = self._selected_key(pane)
        is_cut_off = key in self._fitted[pane.id].truncated or table.virtual_size.width > table.size.width
        text = ""
        if is_cut_off:
            text = detail(pane, self._data, key)
        line = self.query_one("#detail", Static)
        line.update(Text(text))
        line.display = bool(text)

    def on_data_table_row_highlighted(self) -> None:
        self._show_detail()

    # --- keys ---

    def action_turn(self, step: int) -> None:
        choices = [pane.id for pane in PANES]
        self.action_pane(choices[(choices.index(self._pane().id) + step) % len(choices)])

    def action_pane(self, name: str) -> None:
        self.query_one("#filter", Input).display = False
        self.query_one("#panes", TabbedContent).active = name
        self._table(name).focus()

    def on_tabbed_content_tab_activated(self) -> None:
        if self._on_screen:
            self._show_note()

    def action_sort(self) -> None:
        pane = self._pane()
        choices = sortable(pane)
        self._sort[pane.id] = choices[(choices.index(self._sort[pane.id]) + 1) % len(choices)]
        self._reversed[pane.id] = False
        self._show_data()

    def action_turn_order(self) -> None:
        name = self._pane().id
        self._reversed[name] = not self._reversed[name]
        self._show_data()

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool | None:
        """Disable the filter key (slash) in the filter field, where it is text, and disable it and Tab in dialogs."""
        del parameters
        typing = self.focused is not None and self.focused.id == "filter"
        dialog = len(self.screen_stack) > 1
        return not ((action == "filter" and (typing or dialog)) or (action == "turn" and dialog))

    def action_filter(self) -> None:
        field = self.query_one("#filter", Input)
        field.value = self._filter_texts[self._pane().id]
        field.display = True
        # Focus at once: the next keys are for the filter, and letters are commands everywhere else.
        self.screen.set_focus(field)

    def on_input_changed(self, event: Input.Changed) -> None:
        if event.input.display:
            self._filter_texts[self._pane().id] = event.value
            self._show_data()

    def on_input_submitted(self) -> None:
        self._close_filter()

    def action_unfilter(self) -> None:
        self._filter_texts[self._pane().id] = ""
        self._close_filter()
        self._show_data()

    def action_reload(self) -> None:
        self._refresh_now.set()

    def action_help(self) -> None:
        self.push_screen(Help())

    def action_change(self, name: str) -> None:
        pane = self._pane()
        action = action_for(name, self._data, pane.id, self._selected_key(pane))
        if isinstance(action, str):
            self.notify(clean(action), severity="warning", markup=False)
            return

        def on_answer(yes: bool | None) -> None:
            if yes:
                self._run_action(action)

        self.push_screen(Confirm(clean(action.question)), on_answer)

    @work(group="change")
    async def _run_action(self, action: Action) -> None:
        self._daemon.last_warning = ""
        try:
            await asyncio.to_thread(action.run, self._daemon)
        except NodegateError as error:
            self.notify(clean(str(error)), title="not changed", severity="error", markup=False, timeout=10)
            return
        self.notify(clean(action.done), markup=False)
        if warning := self._daemon.last_warning:
            self.notify(clean(warning), severity="warning", markup=False, timeout=10)
        self._refresh_now.set()

    # --- widgets ---

    def _pane(self) -> Pane:
        active = self.query_one("#panes", TabbedContent).active
        return next((pane for pane in PANES if pane.id == active), PANES[0])

    def _table(self, name: str | None = None) -> DataTable[Text]:
        return self.query_one(f"#{name or self._pane().id}-table", DataTable)

    def _selected_key(self, pane: Pane) -> str | None:
        on_screen = self._on_screen.get(pane.id)
        index = self._table(pane.id).cursor_row
        if on_screen is not None and 0 <= index < len(on_screen.keys):
            return on_screen.keys[index]
        return None

    def _close_filter(self) -> None:
        self.query_one("#filter", Input).display = False
        self._table().focus()
