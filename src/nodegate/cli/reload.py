"""`nodegate reload`: makes the running gateway apply a changed nodegate.toml."""

from __future__ import annotations

from nodegate.base.text.formats import plural
from nodegate.cli.shared.options import JsonOptions
from nodegate.cli.shared.output import note
from nodegate.errors import BadDocument, Unsafe
from nodegate.views.reload import ReloadDocument

TIMEOUT = 180.0
"""Seconds to wait for the reload. HAProxy may need two minutes to validate the configuration of a large fleet on a busy
machine."""


def reload(*, options: JsonOptions) -> None:
    """Apply a changed nodegate.toml without losing a request.

    If the file cannot be applied, the old configuration stays active. SIGHUP and `systemctl reload nodegate` do the
    same as this command.
    """
    try:
        document = options.call(ReloadDocument, "POST", "reload", timeout=TIMEOUT)
    except Unsafe as error:
        error.exit_code = BadDocument.exit_code  # the same exit code as `config check`
        raise
    if options.printed(document):
        return
    note(f"{document.file} is reloaded: {plural(len(document.changes), 'change')}")
    for change in document.changes:
        note(f"  {change}")
    if document.needs_restart:
        note(f"not applied until nodegate is restarted: {', '.join(document.needs_restart)}")
    for advice in document.notes:
        note(f"note: {advice}")
