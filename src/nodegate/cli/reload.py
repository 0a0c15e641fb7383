"""`nodegate reload`: makes the running gateway apply a changed nodegate.toml."""

from __future__ import annotations

import os
from pathlib import Path

from nodegate.cli.common.options import JsonOptions
from nodegate.cli.common.output import note
from nodegate.common.documents import load
from nodegate.common.errors import BadDocument, NodegateError, Unsafe
from nodegate.common.settings.removed import take_removed
from nodegate.common.systemfile.private import read_token
from nodegate.core.views.formats import plural
from nodegate.core.views.reload import ReloadDocument
from nodegate.gateway.daemon.state import StateDir, default_state_dir

TIMEOUT = 180.0
"""Seconds to wait for the reload. HAProxy may need two minutes to validate the configuration of a large fleet on a busy
machine."""


def reload(*, options: JsonOptions) -> None:
    """Apply a changed nodegate.toml without losing a request.

    If the file cannot be applied, the old configuration stays active. SIGHUP and `systemctl reload nodegate` do the
    same as this command.
    """
    if options.admin is None:
        _refuse_removed_settings(StateDir(options.state or default_state_dir(os.environ)))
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


def _refuse_removed_settings(directory: StateDir) -> None:
    """Raise BadDocument if the gateway's file has settings of removed features. During an upgrade, the running daemon
    would still accept them, and only its next start would fail."""
    try:
        document = load(Path(read_token(directory.config)))
    except NodegateError:
        return  # the daemon reports what is wrong with its file
    if removed := take_removed(dict(document.data), str(directory.path)):
        raise BadDocument(document.fault(key, message) for key, message in removed)
