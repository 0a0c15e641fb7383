"""Writes audit log entries for changes that commands make directly in the state directory."""

from __future__ import annotations

import os
import pwd
import time
from pathlib import Path

from nodegate.cli.shared import output
from nodegate.errors import Unavailable
from nodegate.model import Instant
from nodegate.model.actor import Actor, ActorType
from nodegate.monitoring.telemetry.events import Kind


def user_name() -> str:
    """The login name of the command's user, also under sudo."""
    try:
        return os.environ.get("SUDO_USER") or pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        # In a container, the user id may have no entry in /etc/passwd.
        return f"uid-{os.getuid()}"


def record_change(directory: Path, kind: Kind, subject: str, text: str, **data: str) -> None:
    """Record in the audit log a change that a command has made in the state directory. A failure only prints a warning,
    because the change has already been made."""
    from nodegate.daemon.audit_log.spool import spool
    from nodegate.monitoring.telemetry.audit import acting, audit_event

    with acting(Actor(ActorType.OPERATOR, user_name(), via="cli")):
        try:
            spool(directory, audit_event(Instant(time.time()), kind, subject, text, **data))
        except Unavailable as error:
            output.note(f"warning: this change is missing from the audit log: {error}")
