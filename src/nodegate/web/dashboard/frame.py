"""The layout of every page: title, navigation, the bar with the gateway's state, theme, time zone, logout and messages."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import cache
from pathlib import Path
from typing import Concatenate, ParamSpec, TypeVar

from fastapi import Request
from nicegui import Client, events, ui
from nicegui.element import Element

from nodegate.base.text.formats import plural
from nodegate.components import GatewayContext
from nodegate.errors import NodegateError
from nodegate.model.access import Right
from nodegate.monitoring.telemetry.events import Severity
from nodegate.web.dashboard.actions import ActionResult, perform
from nodegate.web.dashboard.auth import PRELOAD, SESSION
from nodegate.web.dashboard.elements import ROOT, link, tag
from nodegate.web.dashboard.formats import UTC_ZONE, device_zone
from nodegate.web.dashboard.hub import Hub, LiveData
from nodegate.web.dashboard.icons import icon
from nodegate.web.dashboard.sessions import Session

P = ParamSpec("P")
T = TypeVar("T")

UNDO_TIMEOUT = 60.0
"""Seconds for which a change can be undone with one click."""


class Message:
    """The line at the bottom with the result of the last action, and the undo button."""

    def __init__(self) -> None:
        self._undo: Callable[[], Awaitable[object]] | None = None
        self._timer: ui.timer | None = None
        self._box = ui.element("div").props('role="status" aria-live="polite"')
        with self._box:
            self._text = ui.label("")
            self._back = tag("button", "Undo").props('type="button"').classes("small")
            close = tag("button", "Close").props('type="button"').classes("small")
        self._back.on("click", self._undo_clicked)
        close.on("click", lambda: self.show(""))
        self.show("")

    def show(
        self, text: str, *, bad: bool = False, undo: Callable[[], Awaitable[object]] | None = None
    ) -> None:
        """Show a message, "" for none; an error stays until it is closed."""
        self._undo = undo
        self._text.set_text(text)
        self._back.set_visibility(undo is not None)
        self._box.classes(replace=f"message{' shown' if text else ''}{' bad' if bad else ''}")
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if text and not bad:
            with self._box:
                self._timer = ui.timer(UNDO_TIMEOUT, lambda: self.show(""), once=True)

    async def _undo_clicked(self) -> None:
        undo = self._undo
        self.show("")
        if undo is not None:
            await undo()


EXPIRED = "/login?expired"
"""Redirect target for an expired session; NiceGUI adds its own prefix."""
# The path and title of each entry in the navigation. Each page is built by the module in `pages` that is named after
# its path.
PAGES = (
    ("/", "Overview"),
    ("/alerts", "Alerts"),
    ("/nodes", "Nodes"),
    ("/clients", "Clients"),
    ("/keys", "API keys"),
    ("/policy", "Policy"),
    ("/cache", "Cache"),
    ("/plan", "Changes"),
    ("/events", "Events"),
    ("/cluster", "Cluster"),
    ("/registrations", "Registrations"),
)
_DARK = {"auto": None, "light": False, "dark": True}


class Frame:
    """One open page of one session. `zone` formats all its times."""

    def __init__(self, hub: Hub, client: Client, session: Session) -> None:
        self.hub = hub
        self.top_clients = 0  # the number of clients that the page lists
        self.context = hub.context
        self.client = client
        self.session = session.id
        self.role = session.role
        self.theme = session.theme
        self.zone = session.zone
        self.dialog: ui.dialog | None = None
        self._listeners: list[Callable[[LiveData], None]] = []
        self._dark = ui.dark_mode(_DARK[session.theme])

    @property
    def may_write(self) -> bool:
        return self.role.may(Right.CHANGE)

    def on_update(self, show: Callable[[LiveData], object], *, every: int = 1) -> None:
        """Call `show` with the data at each `every`th update, the first time when the page is built."""
        shown: int | None = None

        def listen(data: LiveData) -> None:
            nonlocal shown
            if shown is None or data.number - shown >= every:
                shown = data.number
                show(data)

        self._listeners.append(listen)

    def on_list(
        self, box: Element, read: Callable[[LiveData], Sequence[T]], draw: Callable[[T], object]
    ) -> None:
        """Render the items from `read` into the list `box`, initially and whenever they change."""
        shown: list[Sequence[T]] = []

        def listen(data: LiveData) -> None:
            if (items := read(data)) in shown:
                return
            shown[:] = [items]
            box.set_visibility(bool(items))
            box.clear()
            with box:
                for item in items:
                    with ui.element("li"):
                        draw(item)

        self.on_update(listen)

    def update(self, data: LiveData) -> None:
        """Show new data; if the session has ended, go to the login."""
        if self.hub.sessions.get(self.session, self.hub.now()) is None:
            self.client.open(EXPIRED)
            self.hub.unsubscribe(self.client.id)
            return
        with self.client:
            for show in self._listeners:
                show(data)

    async def run(
        self,
        action: Callable[Concatenate[GatewayContext, P], Awaitable[ActionResult]],
        *args: P.args,
        **named: P.kwargs,
    ) -> bool:
        """Run an action of this session, show its result, and offer to undo it; True on success."""
        try:
            done = await perform(self.hub, self.session, action, *args, **named)
        except NodegateError as error:
            self.message.show(str(error), bad=True)
            return False
        undo = done.undo
        text = done.text if done.warning is None else f"{done.text}, but {done.warning}"
        self.message.show(
            f"{text}.", bad=done.warning is not None, undo=None if undo is None else lambda: self.run(undo)
        )
        self.update(await self.hub.refresh(whole=True))
        return True

    def build(self, title: str, here: str) -> None:
        with self.client.layout:
            top = ui.element("header").classes("top")
            menu = Menu().classes("menu").props('aria-label="Pages"')
            self.message = Message()
        top.move(target_index=0)
        menu.move(target_index=1)
        with top:
            self._build_top()
        with menu:
            for path, name in PAGES:
                with link(name, f"{ROOT}{path}") as entry:
                    icon(path.strip("/") or "overview")
                if path == here:
                    entry.props('aria-current="page"')
                if path == "/registrations":
                    self._count_waiting(entry)
        ui.skip_link("Skip to content", target=tag("h1", title))

    def _build_top(self) -> None:
        with ui.element("div").classes("identity"):
            with link("nodegate", f"{ROOT}/").classes("brand"):
                icon("logo")
            state = StateLabel()
            alerts = link("", f"{ROOT}/alerts").classes("status")
        with ui.element("form").props(f'role="search" action="{ROOT}/search"').classes("find"):
            field = ui.element("input").props(
                'name="q" type="search" maxlength="300" autocomplete="off" spellcheck="false"'
            )
            field.props["aria-label"] = field.props["placeholder"] = "Search request, key, client, node"
            # The "^" prefix makes Vue set the HTML attribute. Vue would reset the DOM property at each update, and so
            # overwrite what the user has typed.
            field.props["^value"] = ui.context.client.request.query_params.get("q", "")
        tag("span", "operator" if self.may_write else "read-only").classes("soft role")
        times = tag("button").props(
            f'type="button" title="{self.zone.name}; switch between UTC and local time"'
        )
        times.classes("quiet").on(
            "click", lambda event: _zone_chosen(event, self._next_zone), js_handler=_OWN_ZONE
        )
        theme = tag("button", f"Theme: {THEMES[self.theme]}").classes("quiet")
        theme.props('type="button" title="Light, dark, or the device setting"')
        theme.on("click", lambda: theme.set_text(f"Theme: {THEMES[self._next_theme()]}"))
        with ui.element("form").props(f'method="post" action="{ROOT}/logout"'):
            logout = tag("button", "Log out").props('type="submit"').classes("quiet")
        for control, name in ((times, "zone"), (theme, "theme"), (logout, "logout")):
            with control:
                icon(name)

        def show(data: LiveData) -> None:
            state.show(data)
            times.set_text(f"Time zone: {self.zone.abbreviation(data.at)}")
            alerts.set_text(plural(len(data.firing), "alert"))
            alerts.set_visibility(bool(data.firing))
            critical = any(alert.severity == "critical" for alert in data.firing)
            worst, other = ("s-down", "s-degraded") if critical else ("s-degraded", "s-down")
            alerts.classes(add=worst, remove=other)

        self.on_update(show)

    def _count_waiting(self, entry: ui.label) -> None:
        entry.set_text(f"{entry.text} ")  # without the space, screen readers join the label and the count
        with entry:
            count = tag("span").classes("count")

        def show(data: LiveData) -> None:
            count.set_visibility(data.waiting > 0)
            count.set_text(f"{data.waiting:,} pending")

        self.on_update(show)

    def _next_theme(self) -> str:
        names = list(THEMES)
        self.theme = names[(names.index(self.theme) + 1) % len(names)]
        self._dark.value = _DARK[self.theme]
        self.hub.sessions.change(self.session, theme=self.theme)
        return self.theme

    def _next_zone(self, name: object, minutes: object) -> None:
        """Switch the session between UTC and the browser's time zone, and reload the page. The browser supplies its
        zone's `name`, and its UTC offset in `minutes`."""
        own = device_zone(name, minutes)
        if own.name == UTC_ZONE.name:
            self.message.show("The time zone of this device is UTC.")
            return
        zone = own if self.zone == UTC_ZONE else UTC_ZONE
        self.hub.sessions.change(self.session, zone=zone)
        ui.navigate.reload()


Build = Callable[[Frame], Awaitable[None]]


async def open_page(hub: Hub, client: Client, request: Request, title: str, here: str, build: Build) -> None:
    name = request.scope[SESSION]
    session = hub.sessions.get(name, hub.now())
    if session is None:
        client.open(EXPIRED)
        return
    client.title = f"{title} · nodegate"
    ui.add_css(style())
    frame = Frame(hub, client, session)
    frame.build(title, here)
    await build(frame)
    frame.update(await hub.latest())
    # A preloaded page has no viewer, so it gets no updates: with 10,000 nodes, each takes a second.
    if PRELOAD in request.scope:
        return
    hub.subscribe(client.id, frame.update, lambda: client.has_socket_connection, frame.top_clients)
    client.on_delete(lambda: hub.unsubscribe(client.id))


@cache
def style() -> str:
    return (Path(__file__).parent / "assets" / "style.css").read_text("utf-8")


THEMES = {"auto": "Auto", "light": "Light", "dark": "Dark"}
_STATES = {"ok": ("Healthy", "up"), "starting": ("Starting", "unknown"), "impaired": ("Impaired", "warning")}
_OWN_ZONE = "() => emit(Intl.DateTimeFormat().resolvedOptions().timeZone, -new Date().getTimezoneOffset())"


class Menu(Element, component=Path("assets") / "menu.js"):
    """The navigation, which scrolls to the current page where it does not fit."""


class StateLabel(Element, component=Path("assets") / "state.js"):
    """The gateway's state. The browser tracks the data's age itself, so that it also shows a lost connection."""

    def show(self, data: LiveData) -> None:
        text, kind = _STATES[data.status.state]
        if kind == "warning" and any(fault.severity is Severity.CRITICAL for fault in data.faults):
            kind = "critical"
        fresh = {"text": text, "kind": kind, "age": data.status.pass_age_seconds, "number": data.number}
        self.props.update(fresh)
        self.update()


def _zone_chosen(event: events.GenericEventArguments, on_zone: Callable[[object, object], None]) -> None:
    if isinstance(event.args, list) and len(event.args) == 2:
        on_zone(*event.args)
