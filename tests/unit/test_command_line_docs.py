"""docs/reference/command-line.md has every exit code, and every command that prints JSON."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from nodegate import errors
from nodegate.cli import COMMANDS, load

PAGE = (Path(__file__).parents[2] / "docs" / "reference/command-line.md").read_text("utf-8")


def with_json(command: Any, path: str) -> Iterator[str]:
    """The command and those below it that take --json."""
    if any("--json" in parameter.opts for parameter in command.params):
        yield path
    for name, below in getattr(command, "commands", {}).items():
        yield from with_json(below, f"{path} {name}")


def test_every_exit_code_is_in_the_table() -> None:
    table = PAGE.partition("## Exit codes")[2].partition("###")[0]
    documented = {int(code) for code in re.findall(r"^\| ([0-9]+) \|", table, re.MULTILINE)}
    known = {error.exit_code for error in vars(errors).values() if hasattr(error, "exit_code")}
    assert documented == known | {0, 2, 130}


def test_every_command_that_prints_json_is_documented() -> None:
    named = set()
    for first, *more in (
        re.findall(r"`([^`]+)`", row) for row in re.findall(r"^\| (`.+?) \| ", PAGE, re.MULTILINE)
    ):
        named |= {first, *more, *(f"{first.split()[0]} {word}" for word in more)}
    commands = {path for name in COMMANDS for path in with_json(load(name), name)}
    assert commands - named == set()
