"""Parses ansible-playbook's events into an outcome per host. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from nodegate.errors import Malformed
from nodegate.host.doctor.hosts import CLOSED, PENALTY_HINT


class HostOutcome(StrEnum):
    """A host's outcome, from best to worst."""

    SAME = "same"
    CHANGED = "changed"
    REFUSED = "refused"
    UNREACHABLE = "unreachable"
    FAILED = "failed"


EXIT_CODES: Mapping[HostOutcome, int] = {
    HostOutcome.SAME: 0, HostOutcome.CHANGED: 0, HostOutcome.REFUSED: 9, HostOutcome.UNREACHABLE: 4, HostOutcome.FAILED: 1,
}  # fmt: skip
"""Exit codes by outcome. They match those of the errors Unsafe (9) and Unavailable (4), and of any other error (1)."""

REFUSAL_TASK = "Refuse what would lock the operator out"
ROLLBACK_TASK = "Say so"
"""The task that reports a rollback, or a missing certificate."""
SELF_EXPLAINING = (ROLLBACK_TASK, "Wait for Consul")
"""Tasks whose message is written for the operator. It is shown as it is, without the task's name."""
UNDONE = ("SSH and firewall", "Remove keys")
"""Parts of the names of the Ansible tasks that the host undoes by timer, unless the new SSH login is confirmed."""
COMMIT_TASK = "Stop the timer"
"""The task that makes the SSH change permanent."""
QUIET = ("Take the new way in", "Remember the way in", "Note what went wrong")
"""Bookkeeping tasks, which are not reported as changes."""

KEY_REJECTED = "the key was rejected: see `ssh.user`, `ssh.key` and, the first time, `ssh.first_user` (`ssh-copy-id USER@ADDRESS`)"
KEY_LOCKED = "the key has a passphrase: `ssh-add {}` first, after `eval $(ssh-agent)` if no agent runs"
_CAUSES: tuple[tuple[str, str], ...] = (
    (r"Missing sudo password|[Ss]udo: a password is required|Incorrect sudo password|incorrect password attempt",
     "the user may not become root: `--ask-sudo-password` asks for the password; or give it NOPASSWD in /etc/sudoers.d"),
    (r"not in the sudoers file|is not allowed to execute",
     "the user may not use sudo: `usermod -aG sudo USER` as root, or enter by another one (ssh.first_user)"),
    (r"sudo: (command )?not found|sudo: No such file", "sudo is not installed there: `apt-get install sudo` as root"),
    (r"REMOTE HOST IDENTIFICATION HAS CHANGED|Host key verification failed",
     "the host's key is not the one that is known: if the host was reinstalled, remove the old one with `ssh-keygen -R ADDRESS`"),
    (r"Permission denied \(|Too many authentication failures", KEY_REJECTED),
    (CLOSED, PENALTY_HINT),
    (r"UNPROTECTED PRIVATE KEY", "ssh refuses the private key, others may read it: `chmod 0600` it"),
    (r"python3: (command )?not found|The module interpreter .* was not found|No start of json char found",
     "there is no Python 3 on the host: `apt-get install python3`"),
    (r"Connection timed out|Connection refused|No route to host|Could not resolve hostname|Data could not be sent",
     "the connection broke off; if SSH and firewall were being changed, the host puts them back by itself"),
)  # fmt: skip


@dataclass(slots=True)
class HostReport:
    """The result of provisioning one host.

    `changes` lists the Ansible tasks that changed something, in order. `login` is the ssh command for the provisioned
    host, and `moving` is true if SSH's port changes. `kept` is true once the SSH and firewall changes are confirmed, so
    that the host will not roll them back."""

    name: str
    outcome: HostOutcome = HostOutcome.SAME
    step: str = ""
    changes: list[str] = field(default_factory=list)
    diffs: list[str] = field(default_factory=list)
    message: str = ""
    login: str = ""
    moving: bool = False
    kept: bool = False
    is_local: bool = False
    """True if the host is the machine that runs the command. The operator must then test the new SSH login by hand."""
    pending_steps: tuple[str, ...] = ()
    """The kinds of work, such as `packages`, that the Ansible role found necessary when it inspected the host."""

    @property
    def is_well(self) -> bool:
        return self.outcome in {HostOutcome.SAME, HostOutcome.CHANGED}

    @property
    def has_moved(self) -> bool:
        """True if the host has switched to its hardened SSH settings, so that `login` works."""
        return self.is_well or self.kept

    def document(self) -> dict[str, Any]:
        return {
            "host": self.name,
            "outcome": self.outcome.value,
            "changed": len(self.changes),
            "changes": self.changes,
            "diffs": self.diffs,
            "message": self.message,
            "login": self.login,
        }


class Progress:
    """Follows the events of one run. `hosts` is what is known so far, by name."""

    def __init__(self, names: tuple[str, ...]) -> None:
        self.hosts = {name: HostReport(name) for name in names}
        self.ended = False

    def process_line(self, line: str) -> HostReport | None:
        """Process a line from the callback plugin and return the host that it concerns, if any. Raises Malformed."""
        try:
            event: dict[str, Any] = json.loads(line)
            kind = event["event"]
        except (ValueError, KeyError, TypeError) as error:
            message = f"ansible-playbook printed what nodegate does not understand: {line[:200]}"
            raise Malformed(message) from error
        if kind == "stats":
            self.ended = True
        host = self.hosts.get(str(event.get("host")))
        if host is None:
            if kind == "task":
                for each in self.hosts.values():
                    if each.is_well:
                        each.step = str(event["task"])
            return None
        if kind == "diff":
            host.diffs.append(str(event["text"]))
        elif kind == "steps":
            host.pending_steps = tuple(event["names"])
        elif kind == "ok":
            _record_success(host, event)
        else:
            _record_failure(host, event)
        return host


def _record_success(host: HostReport, event: Mapping[str, Any]) -> None:
    host.kept = host.kept or event["task"] == COMMIT_TASK
    if event["changed"] and event["task"] not in QUIET:
        what = event["item"]
        if what:
            host.changes.append(f"{event['task']}: {what}")
        else:
            host.changes.append(str(event["task"]))
        if host.outcome is HostOutcome.SAME:
            host.outcome = HostOutcome.CHANGED


def _record_failure(host: HostReport, event: Mapping[str, Any]) -> None:
    if not host.kept:
        host.changes = [change for change in host.changes if not any(name in change for name in UNDONE)]
    task = str(event["task"])
    message = str(event["message"])
    if event["event"] == "unreachable":
        host.outcome = HostOutcome.UNREACHABLE
        host.message = _explained(message)
    elif task == REFUSAL_TASK:
        host.outcome = HostOutcome.REFUSED
        host.message = message
    else:
        host.outcome = HostOutcome.FAILED
        if task in SELF_EXPLAINING:
            host.message = message
        else:
            host.message = f"{task}: {_explained(message)}"


def _explained(message: str) -> str:
    """Translate Ansible's message into advice. An unknown message is cut to its last lines, which name the error."""
    lines = [line.strip() for line in message.splitlines() if line.strip()]
    last = "\n".join(lines[-6:])[-1500:] or "no reason given"
    return next((advice for pattern, advice in _CAUSES if re.search(pattern, message)), last)


def exit_code(reports: list[HostReport]) -> int:
    order = list(HostOutcome)
    return EXIT_CODES[max((report.outcome for report in reports), key=order.index, default=HostOutcome.SAME)]
