"""Shows what a new policy document would remove or expose, and asks at a terminal. Scripts are never asked."""

from __future__ import annotations

from nodegate.cli.common import output
from nodegate.cli.common.options import DaemonOptions
from nodegate.cli.policy.sources import resolve_policy
from nodegate.common.documents import Document
from nodegate.core.policy.controls import new_exposures
from nodegate.core.policy.difference import Effect, differences
from nodegate.core.policy.document import removals
from nodegate.nodes.kinds.policies import load_policy


def confirm_replacement(
    kind: str, document: Document | None, options: DaemonOptions, *, yes: bool
) -> list[str]:
    """Confirm that `document` (None: the shipped policy) replaces the active one. Raises Unsafe if the user declines.

    Returns the removals that nobody has confirmed, for a warning once they are made."""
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
