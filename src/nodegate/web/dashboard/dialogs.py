"""Dialogs that explain a change and ask for confirmation."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from nicegui import ui

from nodegate.base.text.formats import plural
from nodegate.model import Intent, Ownership, Source
from nodegate.model.companions import companion_name
from nodegate.views.events import AlertRow
from nodegate.views.nodes import node_rows
from nodegate.views.registrations import RegistrationRow
from nodegate.web.api.events import NewSilence
from nodegate.web.dashboard import actions
from nodegate.web.dashboard.elements import button, enable, heading, note, tag
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.hub import UPDATE_INTERVAL, WAITING
from nodegate.web.dashboard.summaries import drain_effect

INTENTS = {
    Intent.SERVE.value: "Serve: receive requests while healthy",
    Intent.DRAIN.value: "Drain: no new requests",
    Intent.REMOVE.value: "Remove: drain, then delete",
}


WEIGHTS = range(257)
TIERS = range(1, 10)
BAN_MINUTES = range(1, 60 * 24 * 24 + 1)
"""Allowed ban durations: HAProxy's tables keep no entry longer."""
SILENCE_DURATIONS = {
    1800: "30 minutes",
    7200: "2 hours",
    28_800: "8 hours",
    86_400: "1 day",
    604_800: "1 week",
}
"""Silence durations, in seconds."""
BAN_EFFECT = "All its requests are refused at once. Exempt clients cannot be banned; an IPv6 client is banned by its /64."


_DECLARED_IN = {
    Source.FILE: "nodegate.toml", Source.SERVICE: "A service in Consul", Source.DISCOVERED: "Service discovery",
}  # fmt: skip


_OWNERSHIPS = {"": "not stated"} | {each.value: each.value for each in Ownership}


def ownership_select(stated: Ownership | None = None) -> ui.select:
    """A dropdown for a node's ownership. The value "" means that the ownership is not stated."""
    return ui.select(_OWNERSHIPS, label="Ownership", value=str(stated or "")).props("outlined dense")


async def ask_change(frame: Frame, row: Mapping[str, Any]) -> None:
    if not may_open_dialog(frame):
        return
    if row["source"] is Source.COMPANION:
        # This row is the gRPC endpoint of another node, and has no record of its own. Change that node instead.
        rows = node_rows(frame.context.snapshot())
        row = next((each for each in rows if companion_name(each["id"]) == row["id"]), row)
    declared = row["source"] is not Source.REGISTRY
    where = _DECLARED_IN.get(row["source"], "")
    intents = {key: text for key, text in INTENTS.items() if not (declared and key == Intent.REMOVE.value)}
    with open_dialog(frame, f"Change {row['id']}") as dialog:
        with ui.element("div").props('role="group" aria-label="Desired state of the node"'):
            intent = ui.radio(intents, value=row["intent"].value)
        # No min and max: fields with limits silently change what was typed.
        weight = ui.number("Weight, 0 to 256", value=row["weight"], step=1)
        weight.props("outlined dense").set_enabled(not declared or row["source"] is Source.DISCOVERED)
        tier = ui.number("Tier, 1 to 9", value=row["tier"], step=1)
        tier.props("outlined dense").set_enabled(not declared)
        ownership = ownership_select(row["ownership"])
        ownership.set_enabled(not declared)
        if declared:
            its = "its tier or ownership" if row["source"] is Source.DISCOVERED else "its settings"
            note(f"{where} declares this node. Remove it, or change {its}, there.")
        effect = ui.label("").classes("effect").props('role="status"')
        apply = dialog_buttons(dialog, "Apply")

        def entered() -> dict[str, object]:
            return _changes(row, intent.value, weight.value, tier.value, ownership.value)

        def show_effect() -> None:
            changes = entered()
            error = _out_of_range("weight", weight.value, WEIGHTS) or _out_of_range("tier", tier.value, TIERS)
            effect.set_text(error or _effect(frame, row, changes))
            enable(apply, bool(changes) and not error)

        for field in (intent, weight, tier, ownership):
            field.on_value_change(show_effect)
        show_effect()
        ui.timer(UPDATE_INTERVAL, show_effect)  # others may change other nodes while the dialog is open
    if await dialog:
        await frame.run(actions.change_node, row["id"], entered())


async def ask_ban(frame: Frame) -> None:
    if not may_open_dialog(frame):
        return
    with open_dialog(frame, "Ban a client") as dialog:
        client = ui.input("IP address").props("outlined dense autofocus")
        minutes = ui.number("Minutes", value=10, step=1).props("outlined dense")
        effect = tag("p", BAN_EFFECT).props('role="status"').classes("effect")
        apply = dialog_buttons(dialog, "Ban")

        def show_effect() -> None:
            error = _out_of_range("number of minutes", minutes.value, BAN_MINUTES)
            effect.set_text(error or BAN_EFFECT)
            enable(apply, not error)

        minutes.on_value_change(show_effect)
    if await dialog:
        await frame.run(actions.ban, str(client.value or ""), float(minutes.value) * 60)


async def ask_silence(frame: Frame, alert: AlertRow) -> None:
    """Show the dialog for a silence (by default of this alert only), and add it."""
    if not may_open_dialog(frame):
        return
    subject = alert.subject.partition("/")[2] or alert.subject
    scopes = {
        f"Only {alert.rule} of {subject}": (alert.rule, alert.subject),
        f"Everything about {subject}": ("*", alert.subject),
        f"{alert.rule}, for any subject": (alert.rule, "*"),
    }
    with open_dialog(frame, "Silence an alert") as dialog:
        with ui.element("div").props('role="group" aria-label="What to silence"'):
            scope = ui.radio(list(scopes), value=next(iter(scopes)))
        seconds = ui.select(SILENCE_DURATIONS, value=7200, label="Duration").props(
            "outlined dense options-dense"
        )
        reason = ui.input("Reason, for the other operators").props("outlined dense maxlength=200")
        tag("p", "The alert stays listed. It is sent if it is still firing when the silence ends.").classes(
            "effect"
        )
        dialog_buttons(dialog, "Silence")
    if not await dialog:
        return
    rule, about = scopes[str(scope.value)]
    new = NewSilence(
        rule=rule, subject=about, seconds=float(seconds.value or 7200), reason=str(reason.value or "")
    )
    await frame.run(actions.silence, new)


async def ask_confirmation(frame: Frame, title: str, text: str, yes: str) -> bool:
    """Ask for confirmation; return True if confirmed."""
    if not may_open_dialog(frame):
        return False
    with open_dialog(frame, title) as dialog:
        tag("p", text).classes("effect")
        dialog_buttons(dialog, yes, careful=True)
    return bool(await dialog)


async def ask_reject(frame: Frame, registration: RegistrationRow) -> None:
    """Show the dialog for approving a pending registration or ending one with a reason, and apply the decision."""
    approve = registration.state == WAITING
    if not may_open_dialog(frame):
        return
    with open_dialog(frame, "Review a registration" if approve else "End a registration") as dialog:
        tag("p", f"{registration.url} of {registration.email}")
        reason = ui.input("Reason, e-mailed to the owner").props("outlined dense maxlength=200")
        text = ""
        if approve:
            text = "If approved, the node joins with a small weight that grows with its uptime. "
        tag("p", f"{text}If rejected, it is removed and its owner is notified by e-mail.").classes("effect")
        with ui.element("div").classes("ends"):
            button("Cancel", lambda: dialog.submit(None))
            button("Reject", lambda: dialog.submit("reject"))
            if approve:
                button("Approve", lambda: dialog.submit("approve"), main=True)
    wanted = await dialog
    if wanted == "approve":
        await frame.run(actions.approve, registration.id)
    elif wanted is not None:
        await frame.run(actions.reject, registration.id, str(reason.value or ""), waits=approve)


def may_open_dialog(frame: Frame) -> bool:
    """Return True if no dialog is open, so that a double click does not open two."""
    actions.require_operator(frame.hub, frame.session)
    return frame.dialog is None or not frame.dialog.value


@contextmanager
def open_dialog(frame: Frame, title: str) -> Iterator[ui.dialog]:
    """A dialog that is deleted after it is hidden: hiding restores the focus. A click on the backdrop is ignored,
    because it may be the second half of the double click that opened the dialog."""
    with frame.client, ui.dialog().props("no-backdrop-dismiss no-shake") as dialog:
        frame.dialog = dialog.on("hide", dialog.delete)
        with ui.element("div").classes("dialog"):
            heading(dialog, title)
            yield dialog


def dialog_buttons(dialog: ui.dialog, text: str, *, careful: bool = False) -> ui.label:
    """Add Cancel and confirm buttons, and return the latter. With `careful`, Cancel is the primary one."""
    with ui.element("div").classes("ends"):
        button("Cancel", lambda: dialog.submit(False), main=careful)
        return button(text, lambda: dialog.submit(True), main=not careful)


def _changes(
    row: Mapping[str, Any], intent: Any, weight: Any, tier: Any, ownership: Any
) -> dict[str, object]:
    """Return the values entered in the dialog that differ from the node's current `row`, by field name. Weight and tier
    arrive as floats, or as None if empty, and are converted to integers."""
    wanted = {"weight": weight, "tier": tier}
    changes: dict[str, object] = {
        name: int(value) for name, value in wanted.items() if value not in {None, row[name]}
    }
    if (ownership or None) != row["ownership"]:
        changes["ownership"] = ownership or None
    if intent == row["intent"]:
        return changes
    return {"intent": intent, **changes}


def _out_of_range(name: str, value: object, allowed: range) -> str:
    """The error message for a number outside of `allowed`, else ""."""
    if value in allowed:  # a range contains no fractions
        return ""
    return f"The {name} must be a whole number from {allowed[0]:,} to {allowed[-1]:,}."


def _effect(frame: Frame, row: Mapping[str, Any], changes: Mapping[str, object]) -> str:
    """Describe for the operator what applying `changes` to a node would do. This uses the node's current state, which
    may be newer than `row`."""
    if not changes:
        return "Nothing changes."
    snapshot = frame.context.snapshot()
    rows = node_rows(snapshot, pool=row["pool"])
    current = next((each for each in rows if each["id"] == row["id"]), None)
    if current is None:
        return "The node has been removed in the meantime."
    sentences = []
    intent = changes.get("intent")
    if intent in (Intent.DRAIN.value, Intent.REMOVE.value):
        in_flight = current["sessions"] or 0
        sentences.append(f"It gets no new requests; {plural(in_flight, 'request')} in flight may finish.")
        if intent == Intent.REMOVE.value:
            sentences.append("Then its record is deleted.")
        sentences.append(drain_effect(current, rows)[0])
    if intent == Intent.SERVE.value:
        sentences.append("It gets requests as soon as its probes succeed.")
    if "weight" in changes:
        sentences.append(f"Its share of requests goes from weight {row['weight']} to {changes['weight']}.")
    if "ownership" in changes:
        sentences.append("Its ownership decides how far it is trusted, and what it learns about clients.")
    if "tier" in changes:
        sentences.append(
            f"It moves from tier {row['tier']} to {changes['tier']}: backup tiers serve when lower ones cannot."
        )
    if snapshot.haproxy_error is not None:
        sentences.append("HAProxy is not responding; the change takes effect when it does.")
    return " ".join(sentences)
