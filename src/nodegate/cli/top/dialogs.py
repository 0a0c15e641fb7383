"""Actions bound to keys, and the confirmation and help dialogs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar

from rich.text import Text
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import Vertical
from textual.screen import ModalScreen
from textual.widgets import Static

from nodegate.cli.nodes.naming import emptied_pools
from nodegate.cli.shared.client import AdminClient
from nodegate.cli.top.feed import TopData
from nodegate.model import Intent
from nodegate.views.models import NodeRow
from nodegate.views.policy import ClientRow

HELP = """\
Tab, 1-5      switch between nodes, methods, clients, events, pools
Up, Down      choose a row; PgUp, PgDn, Home, End too
d             drain the node: no new requests, those in flight finish
s             let the node serve again
b, u          ban the client for ten minutes; lift its ban
/             filter the rows; Enter keeps the filter, Escape removes it
o, O          sort by the next column; reverse the order
r             update now
q             quit

Nothing is changed before you say yes."""


class Confirm(ModalScreen[bool]):
    """Asks before something is changed; only `y` means yes."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("y", "answer(True)", "yes"),
        Binding("n,escape,q,enter", "answer(False)", "no"),
    ]

    def __init__(self, question: str) -> None:
        super().__init__()
        self._question = question

    def compose(self) -> ComposeResult:
        with Vertical(classes="box"):
            yield Static(Text(self._question))
            yield Static(Text("\ny: yes   n: no", "bold"))

    def action_answer(self, yes: bool) -> None:
        self.dismiss(yes)


class Help(ModalScreen[None]):
    BINDINGS: ClassVar[list[BindingType]] = [Binding("escape,q,enter,question_mark,space", "close", "close")]

    def compose(self) -> ComposeResult:
        with Vertical(classes="box"):
            yield Static(Text(HELP))

    def action_close(self) -> None:
        self.dismiss(None)


BAN_SECONDS = 600.0
"""Duration of a ban made from `top`; `nodegate clients ban` allows other durations."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Action:
    """A change that the user must confirm by answering `question`. `run` makes the change with a blocking admin API
    call, and may raise that call's errors. `done` is the message shown afterwards."""

    question: str
    run: Callable[[AdminClient], object]
    done: str


def action_for(name: str, data: TopData, pane: str, key: str | None) -> Action | str:
    """Build the action `name` (drain, serve, ban or unban) for the selected row, whose id in `pane` is `key`. If the
    action is not possible, return a message that says why."""
    if name in {"drain", "serve"}:
        node = next((row for row in data.nodes if row.id == key), None)
        if pane != "nodes" or node is None:
            return "choose a node in the first pane"
        if name == "drain":
            return _drain(data, node)
        return _serve(node)
    client = data.client(key)
    if pane != "clients" or client is None:
        return "choose a client in the third pane"
    if name == "ban":
        return _ban(client)
    return _unban(client)


def _drain(data: TopData, node: NodeRow) -> Action:
    in_flight = ""
    if node.sessions:
        in_flight = f" {node.sessions} requests are in flight."
    last = " No other node of its pool serves: clients will get errors."
    return Action(
        question=f"Drain {node.id}? It gets no new requests.{in_flight}{last if emptied_pools(data.nodes, {node.id}) else ''}",
        run=lambda daemon: daemon.revise(node.id, {"intent": Intent.DRAIN.value}),
        done=f"{node.id} is draining",
    )


def _serve(node: NodeRow) -> Action:
    return Action(
        question=f"Let {node.id} serve again? It is {node.status.value}.",
        run=lambda daemon: daemon.revise(node.id, {"intent": Intent.SERVE.value}),
        done=f"{node.id} may serve",
    )


def _ban(row: ClientRow) -> Action | str:
    if row.key:
        return "an API key cannot be banned; revoke it"
    if row.banned_until:
        return f"{row.client} is banned already"
    ban = {"client": row.client, "seconds": BAN_SECONDS}
    return Action(
        question=f"Ban {row.client} for {BAN_SECONDS / 60:g} minutes? All its requests are refused at once.",
        run=lambda daemon: daemon.send("POST", "bans", document=ban),
        done=f"{row.client} is banned for {BAN_SECONDS / 60:g} minutes",
    )


def _unban(row: ClientRow) -> Action | str:
    if not row.banned_until:
        return f"{row.client} is not banned"
    return Action(
        question=f"Lift the ban of {row.client}?",
        run=lambda daemon: daemon.send("DELETE", "bans", row.client),
        done=f"the ban of {row.client} is lifted",
    )
