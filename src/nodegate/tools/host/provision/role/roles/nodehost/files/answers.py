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
    """A conflict with something on the host: its path or port (`name`), and the `effect` that a run would have on it.

    Listing it under one of the `answers` keys resolves the conflict, and so does leaving `part` out of `runs`."""

    name: str
    effect: str
    answers: tuple[str, ...] = (ADOPT, GIVE_UP)
    part: str = ""


def questions(findings: list[Finding], given: dict[str, list[str]], parts: dict[str, list[str]]) -> list[str]:
    """The lines of the refusal message; empty if the `given` answers resolve all findings.

    `parts` maps each of the host's parts to the ports to keep open if that part is left out."""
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
    """The `[[hosts]]` settings that resolve each finding with `choice`, or else with its first allowed answer."""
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
