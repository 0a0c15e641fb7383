"""Waits until a change has taken effect, and shows the progress."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from rich.console import Console

from nodegate.cli.shared import output
from nodegate.errors import NotFound, Unavailable
from nodegate.model import Source
from nodegate.model.companions import LABEL, companion_name

if TYPE_CHECKING:
    from nodegate.cli.shared.client import AdminClient
    from nodegate.views.models import NodeDetail, NodeRow

POLL_INTERVAL = 0.2
"""Seconds between polls; the daemon reconciles about once a second."""
PROGRESS_INTERVAL = 30.0
"""Seconds between progress lines that differ only in numbers: a node may take hours to sync."""
_NUMBERS = re.compile(r"\d[\d,.]*")


def status(node: NodeRow) -> str:
    if node.reasons:
        return f"is {node.status.value}: {'; '.join(node.reasons)}"
    return f"is {node.status.value}"


def format_in_flight(node: NodeRow) -> str:
    if node.serving:
        return "still gets requests"
    counts = {"request": (node.sessions or 0) - node.websockets, "long-lived request": node.websockets}
    parts = [f"{count} {what}{'' if count == 1 else 's'}" for what, count in counts.items() if count > 0]
    return f"has {' and '.join(parts) or 'no requests'} in flight"


def until(
    poll: Callable[[], NodeDetail],
    done: Callable[[NodeDetail], bool],
    within: float,
    message: str,
    *,
    state: Callable[[NodeRow], str] = status,
) -> NodeDetail:
    """Poll a node until `done` returns True for it. Meanwhile, show the text that `state` returns as progress. Raises
    Unavailable with `message` after `within` seconds."""
    deadline = time.monotonic() + within
    with _progress() as report:
        while True:
            # Check the deadline before polling, so that a slow poll cannot cause a timeout with a stale result.
            is_last = time.monotonic() >= deadline
            node = poll()
            if done(node):
                return node
            report(f"{node.id} {state(node)}")
            if is_last:
                raise Unavailable(f"{message} after {within:g} s; it {state(node)}")
            time.sleep(POLL_INTERVAL)


def until_drained(daemon: AdminClient, node_id: str, within: float) -> NodeDetail:
    """Wait until the node is out of service and has no requests in flight. If it also serves gRPC, then wait for that
    API too. Raises Unavailable if either wait takes longer than `within` seconds."""

    def wait_for(name: str) -> NodeDetail:
        return until(
            lambda: daemon.node(name),
            lambda node: node.serving is False and node.sessions == 0,
            within,
            f"{name} is not drained",
            state=format_in_flight,
        )

    drained = wait_for(node_id)
    if LABEL in drained.labels:
        with suppress(NotFound):
            if daemon.node(companion_name(node_id)).source is Source.COMPANION:
                wait_for(companion_name(node_id))
    return drained


def until_gone(daemon: AdminClient, node_id: str, within: float) -> None:
    """Wait until the node is removed. Raises Unavailable after `within` seconds."""
    with suppress(NotFound):
        until(
            lambda: daemon.node(node_id),
            lambda _: False,
            within,
            f"{node_id} is not gone",
            state=format_in_flight,
        )


@contextmanager
def note_on_interrupt(sentence: str) -> Iterator[None]:
    """On Ctrl-C, print `sentence`, which tells the user which changes remain in effect."""
    try:
        yield
    except KeyboardInterrupt:
        output.note(sentence)
        raise


@contextmanager
def _progress() -> Iterator[Callable[[str], None]]:
    """Yield a function that shows progress: a spinner on a terminal, otherwise a line per change. Changes in numbers
    only, such as a height, are printed every `PROGRESS_INTERVAL` seconds."""
    screen = Console(stderr=True)
    if screen.is_terminal:
        with screen.status("") as status:
            yield lambda text: status.update(output.cell(text))
        return
    last = ""
    pattern = ""
    at = 0.0

    def once(text: str) -> None:
        nonlocal last, pattern, at
        without_numbers = _NUMBERS.sub("", text)
        now = time.monotonic()
        if text != last and (without_numbers != pattern or now - at >= PROGRESS_INTERVAL):
            last = text
            pattern = without_numbers
            at = now
            output.note(text)

    yield once
