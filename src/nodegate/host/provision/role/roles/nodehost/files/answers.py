"""Reports what provisioning would overwrite or close on a host, with the fleet file lines that resolve it. Pure."""

from __future__ import annotations

import json
from typing import NamedTuple

KEEP = "keep"
ADOPT = "adopt"
GIVE_UP = "give_up"
COPIES = "/var/lib/nodehost/replaced"

CHOICES = {
    KEEP: "To keep everything as it is:",
    ADOPT: "To adopt the data, and run it with the fleet file's program and settings, which may prune it:",
    GIVE_UP: "To give up what you can:",
}


class Finding(NamedTuple):
    """An existing file, folder or port on the host that provisioning would overwrite, take over or close.

    `name` is the path or port, and `effect` says what would happen to it. To resolve the conflict, the owner lists
    `name` under one of the fleet file keys in `answers`, or does not install `part`, the component that needs it."""

    name: str
    effect: str
    answers: tuple[str, ...] = (ADOPT, GIVE_UP)
    part: str = ""


def questions(findings: list[Finding], given: dict[str, list[str]], parts: dict[str, list[str]]) -> list[str]:
    """Build the lines of a message that asks the owner how to resolve `findings`, the conflicts with existing things.

    Empty if `given`, the fleet file's `keep`, `adopt` and `give_up` lists, resolves them all. `parts` maps each
    component, such as the node, to the ports that must stay open if it is not installed."""
    unsettled = [each for each in findings if not any(each.name in given[key] for key in each.answers)]
    if not unsettled:
        return []
    lines = ["Nothing was changed, because this host has things that provisioning did not make:"]
    lines += dict.fromkeys(f"  {each.name}: {each.effect}" for each in unsettled)
    lines.append(
        "Answer in this host's [[hosts]] table. You can move each entry to another list that offers it."
    )
    for choice, title in CHOICES.items():
        if any(choice in each.answers or (choice == KEEP and each.part) for each in unsettled):
            settings = settings_for(choice, unsettled, given, parts)
            lines += [title, *(f"  {key} = {json.dumps(values)}" for key, values in settings.items())]
    if any(each.name.startswith("/") for each in unsettled):
        lines.append(f"No folder is deleted, and a replaced file is copied to {COPIES}.")
    return lines


def settings_for(
    choice: str, findings: list[Finding], given: dict[str, list[str]], parts: dict[str, list[str]]
) -> dict[str, list[str]]:
    """Suggest the `[[hosts]]` settings that resolve all conflicts in `findings` by `choice`: keep, adopt or give_up.

    A conflict that does not allow `choice` gets the first answer that it does allow."""
    left_out = {each.part for each in findings if each.part and choice == KEEP}
    if "gateway" in left_out:
        left_out.add("keepalived")  # keepalived monitors the gateway that the role installs
    added = [(KEEP, port) for part in parts if part in left_out for port in parts[part]]
    rest = (each for each in findings if each.answers and each.part not in left_out)
    added += [(choice if choice in each.answers else each.answers[0], each.name) for each in rest]
    settings = {"runs": [part for part in parts if part not in left_out]} if left_out else {}
    named = {name for _, name in added}
    for key in CHOICES:
        values = [name for name in given[key] if name not in named]
        values += dict.fromkeys(name for answer, name in added if answer == key)
        if values != given[key]:
            settings[key] = values
    return settings
