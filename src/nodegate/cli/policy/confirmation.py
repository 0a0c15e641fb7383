"""Shows what a new policy document would remove or expose, and asks at a terminal. Scripts are never asked."""

from __future__ import annotations

from nodegate.base.documents import Document
from nodegate.cli.policy.sources import resolve_policy
from nodegate.cli.shared import output
from nodegate.cli.shared.options import DaemonOptions
from nodegate.kinds.policies import load_policy
from nodegate.policy.controls import new_exposures
from nodegate.policy.difference import Effect, differences
from nodegate.policy.document import removals


def confirm_replacement(
    kind: str, document: Document | None, options: DaemonOptions, *, yes: bool
) -> list[str]:
    """Ask the user before `document` (None: the shipped policy) replaces the active policy, if the change is risky.
    Raises Unsafe if the user declines.

    A script cannot be asked. In that case, returns the rules that the change removes, so that the caller can warn about
    them afterwards.
    """
    if yes:
        return []
    active = resolve_policy(kind, None, options)
    after = load_policy(kind, document).policy
    found = differences(active.policy, after)
    removed = []
    if found:
        removed = removals(active.document, document)
    if not output.is_interactive():
        return removed
    exposures = new_exposures(active.policy, after)
    if removed or exposures or any(each.effect is Effect.CLOSES for each in found):
        for each in found:
            output.note(f"{each.place}: {each.effect}: {each.text}")
        if removed:
            output.note(f"warning: this removes {', '.join(removed)}")
        for exposure in exposures:
            output.note(f"warning: {exposure}")
        output.confirm()
    return []
