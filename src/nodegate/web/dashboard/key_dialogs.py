"""The dialogs that add, change, rotate and revoke an API key."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import date
from functools import partial
from typing import Any

from nicegui import ui
from pydantic import ValidationError

from nodegate.components import ApiKeys, GatewayContext
from nodegate.errors import Unavailable
from nodegate.keys.limits import AMOUNTS, DEFAULTS, FLAGS, LISTS, WORDINGS
from nodegate.keys.views.keys import IssuedKey, KeyRow
from nodegate.web.api.key_rotation import rotate
from nodegate.web.api.keys import KeyChanges, NewKey, keys_of
from nodegate.web.dashboard.actions import ActionResult
from nodegate.web.dashboard.dialogs import ask_confirmation, may_open_dialog, open_dialog
from nodegate.web.dashboard.elements import button, enable, note, tag
from nodegate.web.dashboard.frame import Frame

_LABELS = {
    "name": "Name",
    "note": "Note",
    "plan": "Plan",
    **{name: WORDINGS[name].label for name in (*AMOUNTS, *LISTS, *FLAGS)},
    "expires_at": "Expires, in UTC",
}


def parse_form(texts: dict[str, str], *, is_new: bool) -> KeyChanges | str:
    """The settings in the form's fields, or a sentence about the first invalid one."""
    values: dict[str, Any] = {name: text.strip() for name, text in texts.items()}
    for name in AMOUNTS:
        text = values[name]
        values[name] = int(text) if text.isdecimal() and len(text) < 19 else text or DEFAULTS[name]
    values |= {name: values[name].replace(",", " ").split() for name in LISTS}
    values |= {name: bool(values[name]) for name in FLAGS}
    values |= {
        "plan": values["plan"] or None,
        "expires_at": f"{values['expires_at']}Z" if values["expires_at"] else None,
    }
    try:
        if not is_new:
            return KeyChanges(**values)
        # Leave out empty fields, so that the new key takes those limits from its plan.
        return NewKey(
            **{name: value for name, value in values.items() if texts[name].strip() or name == "name"}
        )
    except ValidationError as error:
        first = error.errors()[0]
        return f"{_LABELS[str(first['loc'][0])]}: {first['msg'].removeprefix('Value error, ')}."


def _effect(parsed: KeyChanges | str) -> str:
    """Return the hint to show below the API key form, or the error message if `parsed` is one."""
    if isinstance(parsed, str):
        return parsed
    if parsed.plan:
        return f"Limits that you enter or change here override the plan {parsed.plan}."
    return "An empty field means no restriction."


def _text_of(value: object) -> str:
    if isinstance(value, date):
        return f"{value:%Y-%m-%dT%H:%M}"
    if isinstance(value, tuple):
        return ", ".join(value)
    return str(value or "")


def _field(name: str, text: str, on_change: Callable[[], None]) -> ui.input | ui.checkbox:
    if name in FLAGS:
        return ui.checkbox(_LABELS[name], value=bool(text), on_change=on_change).props("dense")
    return ui.input(_LABELS[name], value=text, on_change=on_change).props("outlined dense")


async def ask_settings(frame: Frame, row: KeyRow | None) -> None:
    """Show the dialog for a new key, or for an existing one, and do what the operator chooses."""
    if not may_open_dialog(frame):
        return
    before = {name: _text_of(getattr(row, name, "")) for name in _LABELS if row is None or name != "name"}

    def texts() -> dict[str, str]:
        return {name: str(field.value or "") for name, field in fields.items()}

    def check() -> None:
        parsed = parse_form(texts(), is_new=row is None)
        effect.set_text(_effect(parsed))
        enable(save, not isinstance(parsed, str))

    with open_dialog(frame, "Add a key" if row is None else f"Change {row.name}") as dialog:
        with ui.element("div").classes("fields"):
            fields = {name: _field(name, text, check) for name, text in before.items()}
        for name in fields.keys() - {"plan", *AMOUNTS}:
            fields[name].classes("wide")
        fields["expires_at"].props("type=datetime-local stack-label")
        effect = tag("p").classes("effect").props('role="status"')
        with ui.element("div").classes("ends"):
            button("Cancel", partial(dialog.submit, None))
            if row is not None:
                button("New secret", partial(dialog.submit, "rotate"))
                if row.state != "revoked":
                    button("Revoke", partial(dialog.submit, "revoke"))
            save = button("Add" if row is None else "Save", partial(dialog.submit, "save"), main=True)
        check()
    choice = await dialog
    settings = parse_form(texts(), is_new=row is None)
    if choice == "save" and isinstance(settings, NewKey):
        await _issue(frame, lambda keys: keys.add(settings.name, settings.settings()))
    elif choice == "save" and row is not None and not isinstance(settings, str):
        # Send only the edited fields, so that another operator's concurrent change of a different field is kept.
        changes = {name: getattr(settings, name) for name, text in texts().items() if text != before[name]}
        await frame.run(
            _change, lambda keys: keys.update(row.name, changes), f"{row.name} is changed", row.name
        )
    elif choice in {"rotate", "revoke"} and row is not None:
        await _end_secret(frame, row, replace=choice == "rotate")


async def _end_secret(frame: Frame, row: KeyRow, *, replace: bool) -> None:
    """Rotate or revoke a key, after confirmation."""
    if replace:
        text = "The old secret stops working at once. `nodegate keys rotate --grace` can let it work for a while."
        keys = frame.context.api_keys
        if keys is not None and any(each.key == row.name for each in keys.memberships()):
            text = "The pool that you have joined gets the new secret. The old one works for another minute."
        if await ask_confirmation(frame, f"Give {row.name} a new secret", text, "New secret"):
            await _issue(frame, partial(_rotate, name=row.name), replaces=row.name)
    else:
        text = "Its requests are refused at once, and its WebSockets are closed. Its usage is kept."
        if await ask_confirmation(frame, f"Revoke {row.name}", text, "Revoke"):
            await frame.run(_change, lambda keys: keys.revoke(row.name), f"{row.name} is revoked", row.name)


async def _rotate(keys: ApiKeys, name: str) -> IssuedKey:
    issued, problem = await rotate(keys, name, 0)
    if problem:
        raise Unavailable(problem)
    return issued


async def _change(
    context: GatewayContext, change: Callable[[ApiKeys], Awaitable[object]], text: str, name: str | None
) -> ActionResult:
    """Apply `change` to the API keys, and return a result with the message `text`. The result warns if other gateways
    have not confirmed the change to the key `name`; pass None for a new key."""
    await change(await keys_of(context))
    return ActionResult(text=text, warning=name and await context.unconfirmed(f"key/{name}"))


async def _issue(
    frame: Frame, change: Callable[[ApiKeys], Awaitable[IssuedKey]], *, replaces: str | None = None
) -> None:
    """Make a change that creates a secret, and show the secret until the operator closes the dialog."""
    issued: list[IssuedKey] = []

    async def keep(keys: ApiKeys) -> None:
        issued.append(await change(keys))

    if not await frame.run(_change, keep, "The key has a new secret", replaces):
        return
    with open_dialog(frame, f"The secret of {issued[0].key.name}") as dialog:
        ui.input("Secret", value=issued[0].secret).props("outlined dense readonly")
        note("Copy it now: it is not stored. Clients append it to the gateway's URL.")
        with ui.element("div").classes("ends"):
            button("Done", partial(dialog.submit, None), main=True)
    await dialog
