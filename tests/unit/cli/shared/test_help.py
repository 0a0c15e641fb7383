"""The help of every command: its layout, its metavars and its examples."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from typing import Any

import pytest
from typer.main import get_command

from nodegate.cli import COMMAND_GROUPS, COMMANDS, application, load
from nodegate.cli.shared.examples import EXAMPLES
from support.daemon.daemon_double import Command

ROOT_COMMAND = get_command(application())


def with_subcommands(command: Any, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], Any]]:
    yield path, command
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from with_subcommands(subcommand, (*path, name))


@pytest.fixture(autouse=True)
def wide_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "200")


def test_the_main_help_has_one_line_per_command_under_its_heading(command: Command):
    sections = {
        heading: dict(line.split(maxsplit=1) for line in lines)
        for heading, *lines in (each.splitlines() for each in command("--help").out.split("\n\n"))
        if heading.removesuffix(":") in COMMAND_GROUPS
    }
    assert sections == {f"{heading}:": commands for heading, commands in COMMAND_GROUPS.items()}


@pytest.mark.parametrize("name", COMMANDS)
def test_help_fits_80_columns_and_describes_values_without_python_types(command: Command, name: str):
    assert f"nodegate {name}" in command(name, "--help").out.partition("\nExamples:\n")[2]
    for path, each in with_subcommands(load(name), (name,)):
        done = command(*path, "--help")
        assert (done.code, done.err) == (0, "")
        assert done.out.startswith(f"Usage: nodegate {' '.join(path)} ")
        assert [line for line in done.out.splitlines() if len(line) > 80] == []
        assert not re.search(r"<[a-z][^>]*>|\bNone\b", done.out)
        for parameter in each.params:
            assert re.fullmatch(r"[A-Z].*\.", parameter.help), (path, parameter.name)


def test_metavars_follow_from_the_type_or_the_name_unless_they_are_given(command: Command):
    def names(*path: str) -> set[str]:
        return set(re.findall(r"^  (-\S+(?: \S+)*)", command(*path, "--help").out, re.MULTILINE))

    assert {"-p, --pool POOL", "--weight N", "--timeout SECONDS", "--wait", "--admin URL"} <= names(
        "nodes", "add"
    )
    assert {"-c, --config FILE", "-p, --ssh-port PORT"} <= names("doctor")
    assert "-s, --status up|degraded|down|unknown" in names("nodes", "list")
    assert "nodegate nodes drain [OPTIONS] ID...\n" in command("nodes", "drain", "-h").out
    assert "nodegate nodes costs [OPTIONS] [ID]...\n" in command("nodes", "costs", "-h").out


def test_help_shows_defaults_variables_and_required_options(command: Command):
    text = " ".join(command("nodes", "roll", "--help").out.split())
    for note in ("(default: 600).", "(env: NODEGATE_STATE).", "(required)."):
        assert note in text


@pytest.mark.parametrize("path", [(), ("nodes",), ("lab", "provider")])
def test_a_group_without_a_subcommand_prints_its_help_and_exits_3(command: Command, path: tuple[str, ...]):
    done = command(*path)
    assert (done.code, done.out, done.err) == (3, command(*path, "--help").out, "")


@pytest.mark.parametrize("example", EXAMPLES.strip().split("\n\n"), ids=lambda text: text.splitlines()[1])
def test_every_example_has_a_comment_and_a_valid_command_line(example: str):
    comment, line = example.replace("\\\n", " ").splitlines()
    assert comment.startswith("# ")
    program, name, *words = shlex.split(line.removeprefix("$ ").removeprefix("sudo "))
    root = ROOT_COMMAND.make_context(program, [name])
    command = load(name)
    context = command.make_context(name, words, parent=root)
    while words := [*context._protected_args, *context.args]:
        command = command.commands[words[0]]
        context = command.make_context(words[0], words[1:], parent=context)
