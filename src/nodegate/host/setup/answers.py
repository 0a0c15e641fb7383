"""The owner's answers to `nodegate setup`. They are stored, so that a later run continues without asking again."""

from __future__ import annotations

from pathlib import Path

import tomlkit

from nodegate.base.documents import load, validate
from nodegate.base.files import write
from nodegate.host.provision.document import Domain, Mailbox
from nodegate.settings.checks import Section

FILE = Path("/etc/nodegate/setup.toml")


class Answers(Section):
    """The answers to the questions of `nodegate setup`. None means that the owner has declined that option."""

    domain: Domain | None = None
    email: Mailbox | None = None
    pool: str | None = None
    """The URL of a community pool's registration page."""


def read_answers(path: Path = FILE) -> Answers | None:
    """The stored answers; None before the first run. Raises BadDocument."""
    return validate(Answers, load(path)) if path.exists() else None


def write_answers(answers: Answers, path: Path = FILE) -> None:
    heading = "# Your answers to `nodegate setup`. Its options change them.\n"
    write(path, heading + tomlkit.dumps(answers.model_dump(exclude_none=True)))
