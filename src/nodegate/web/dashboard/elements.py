"""Basic page elements: tags, buttons, cards, definition lists."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from urllib.parse import quote, urlencode

from nicegui import ui
from nicegui.element import Element

ROOT = "/ui"
"""Path of the dashboard."""


def node_page(node_id: str) -> str:
    return f"{ROOT}/nodes/{quote(node_id, safe='')}"


def key_page(name: str) -> str:
    return f"{ROOT}/keys/{quote(name, safe='')}"


def search_page(text: str) -> str:
    return f"{ROOT}/search?{urlencode({'q': text})}"


SIGNAL_PAGES = {
    "withheld": "/plan",
    "policy-faults": "/policy",
    "registered": "/registrations",
    "haproxy-restarted": "/events",
    "daemon-hung": "/events",
    "relay-restarted": "/events",
    "owner-suspended": "/events",
    "cache-mismatch": "/events",
    "connections": "/clients?by=open",
}
"""The dashboard page that an alert links to, by the name of the condition (signal) that raised it. Other alerts link to
the page of their subject, such as a node or a pool."""


def subject_page(subject: str, signal: str = "") -> str:
    """The path of the page for an event's subject, such as `node/ID`, or for its `signal`; "" if there is none."""
    if signal in SIGNAL_PAGES:
        return ROOT + SIGNAL_PAGES[signal]
    about, _, name = subject.partition("/")
    if about == "pool":
        return f"{ROOT}/nodes?{urlencode({'nodes': name})}"
    if about == "node":
        return node_page(name)
    if about == "key":
        return key_page(name)
    if about == "client":
        return search_page(name)
    return f"{ROOT}/cluster" if about == "peer" else ""


def tag(name: str, text: str = "") -> ui.label:
    """An HTML element with text, which is never interpreted as HTML."""
    element = ui.label(text)
    element.tag = name
    return element


def note(text: str = "") -> ui.label:
    return tag("p", text).classes("soft")


def button(text: str, press: Callable[[], object], *, main: bool = False, label: str = "") -> ui.label:
    """A button; `main` marks the primary one. `label` is for screen readers, where the text alone is not clear."""
    # Quasar gives the focus back to the nearest element with a tabindex when a dialog is closed by a key.
    element = tag("button", text).classes("main" if main else "plain").props('type="button" tabindex="0"')
    if label:
        element.props["aria-label"] = label
    return element.on("click", press)


def link(text: str, href: str) -> ui.label:
    element = tag("a", text)
    element.props["href"] = href
    return element


def status_label(text: str = "", name: str = "") -> ui.label:
    """Add a label that is coloured by a state, such as `up` or `down`. The state is `name` if given, and otherwise
    `text` up to its first comma."""
    return show_status(tag("span"), text, name)


def show_status(element: ui.label, text: str, name: str = "") -> ui.label:
    element.set_text(text)
    return element.classes(replace=f"status s-{name or text.partition(',')[0]}")


def error_line() -> ui.label:
    """A line for the page's errors; screen readers announce it immediately."""
    return ui.label("").classes("faults").props('role="alert"')


def page_choice(
    name: str, options: Mapping[str, str], label: str, on_change: Callable[[], object]
) -> Callable[[], str]:
    """Add a dropdown that applies to the whole page, and return a function that reads its value. The selection is kept
    in the URL's query parameter `name`. The first option is the default."""

    def changed(value: str | None) -> object:
        change = f"set({json.dumps(name)}, {json.dumps(value)})"
        if value is None:
            change = f"delete({json.dumps(name)})"
        ui.run_javascript(
            f"const url = new URL(location.href); url.searchParams.{change}; "
            "history.replaceState(history.state, '', url);"
        )
        return on_change()

    return dropdown(name, options, label, changed)


def dropdown(
    name: str, options: Mapping[str, str], label: str, on_change: Callable[[str | None], object]
) -> Callable[[], str]:
    """Add a dropdown that starts at the URL's query parameter `name`, and return a function that reads its value.
    `on_change` gets the new value, or None for the default, which is the first option."""
    first, *_ = options
    requested = ui.context.client.request.query_params.get(name, first)
    value = requested if requested in options else first
    select = ui.select(dict(options), value=value, label=label)
    select.on_value_change(lambda event: on_change(None if event.value == first else event.value))
    select.props("outlined dense options-dense").classes("choice")
    return lambda: str(select.value)


def pool_options(pools: Iterable[str]) -> dict[str, str]:
    """The options of a dropdown for a pool; "" stands for all."""
    return {"": "All pools", **{pool: pool for pool in pools}}


def enable(element: Element, on: bool) -> None:
    if on:
        element.props.pop("disabled", None)
    else:
        element.props["disabled"] = True
    element.update()


@contextmanager
def card(title: str, *classes: str, more: tuple[str, str] | None = None) -> Iterator[Element]:
    """A card. `more` is the text and the target of a link beside its title."""
    with ui.element("section").classes("card " + " ".join(classes)) as box:
        with ui.element("div").classes("card-head"):
            heading(box, title)
            if more is not None:
                link(*more)
        yield box


def heading(box: Element, title: str) -> None:
    """A heading that also names `box` to a screen reader."""
    text = tag("h2", title)
    box.props(f'aria-labelledby="{text.html_id}"')
    text.props(f'id="{text.html_id}"')


def facts(rows: dict[str, str]) -> Callable[[dict[str, str]], None]:
    """Add a list of names with their values, and return a function that updates the values. Rows whose value is "" or
    "-" are hidden."""
    values: dict[str, tuple[Element, ui.label]] = {}
    with ui.element("dl").classes("facts"):
        for name in rows:
            with ui.element("div") as box:
                tag("dt", name)
                values[name] = box, tag("dd")

    def put(fresh: dict[str, str]) -> None:
        for name, text in fresh.items():
            if name in values:
                box, value = values[name]
                value.set_text(text)
                box.set_visibility(text not in {"", "-"})

    put(rows)
    return put
