"""The layout of `--help`: plain text within 80 columns, with commands and options under headings, and examples."""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints

from nodegate.cli.shared.examples import examples_of

MAX_NAME_COLUMNS = 26
"""The maximum width of the column of names in `--help`. An option with a longer name gets its description on the next
line."""

METAVARS_BY_TYPE = {int: "N", float: "SECONDS", Path: "FILE"}
"""Default metavars, by an option's type. A string option uses its own name, as in `--pool POOL`."""


def complete_help(command: Any, path: str) -> None:
    """Give the command at `path` (such as `nodes`) and its subcommands their examples and metavars."""
    command.epilog = examples_of(path) or None
    types = value_types(command)
    for parameter in command.params:
        if parameter.param_type_name == "argument":
            parameter.metavar = _argument_metavar(parameter)
        elif not parameter.is_flag and parameter.metavar is None:
            parameter.metavar = _option_metavar(parameter, types[parameter.name])
    for name, subcommand in getattr(command, "commands", {}).items():
        complete_help(subcommand, f"{path} {name}")


def value_types(command: Any) -> dict[str, Any]:
    """The value type of each parameter, by name. It comes from the annotations, because Typer's types are private."""
    if command.callback is None:
        return {}
    return {name: _value_type(hint) for name, hint in get_type_hints(command.callback).items()}


def _value_type(hint: Any) -> Any:
    """Strip `list` and `None` from a type hint: `list[int] | None` gives `int`."""
    while get_origin(hint) in {list, Union, UnionType}:
        (hint,) = set(get_args(hint)) - {NoneType}
    return hint


def choices_of(value_type: Any) -> list[str]:
    """The words that a parameter of this type accepts; empty unless it is an enum or a literal."""
    if get_origin(value_type) is Literal:
        return [str(each) for each in get_args(value_type)]
    if isinstance(value_type, type) and issubclass(value_type, Enum):
        return [str(each.value) for each in value_type]
    return []


def _argument_metavar(argument: Any) -> str:
    name: str = argument.metavar or argument.name.upper()
    if not argument.required:
        name = f"[{name}]"
    if argument.nargs != 1:
        name += "..."
    return name


def _option_metavar(option: Any, value_type: Any) -> str:
    if choices := choices_of(value_type):
        return "|".join(choices)
    word = str(max(option.opts, key=len)).rpartition("-")[2].upper()
    if word == "PORT":
        return word
    return METAVARS_BY_TYPE.get(value_type, word)


def write_help(command: Any, context: Any, formatter: Any) -> None:
    """Write the help of a command or group to Click's `formatter`."""
    parameters = [each for each in command.get_params(context) if not each.hidden]
    arguments = [each for each in parameters if each.param_type_name == "argument"]
    subcommands = getattr(command, "commands", {})
    usage = ["[OPTIONS]", *(each.metavar for each in arguments)]
    if subcommands:
        usage.append("[COMMAND]" if command.invoke_without_command else "COMMAND")
    formatter.write_usage(context.command_path, " ".join(usage))
    formatter.write_paragraph()
    formatter.write_text(command.help)
    _write_sections(formatter, (("Arguments", each.metavar, _description(each)) for each in arguments))
    width = max(map(len, subcommands), default=0)
    _write_sections(
        formatter,
        (
            (each.rich_help_panel or "Commands", name.ljust(width), each.help.partition("\n\n")[0])
            for name, each in subcommands.items()
        ),
    )
    options = [each for each in parameters if each not in arguments]
    options.sort(key=lambda each: bool(each.rich_help_panel))
    _write_sections(
        formatter, ((each.rich_help_panel or "Options", _names(each), _description(each)) for each in options)
    )
    if command.epilog:
        with formatter.section("Examples"):  # not wrapped, so that they can be copied
            formatter.write("".join(f"  {line}".rstrip() + "\n" for line in command.epilog.splitlines()))


def _write_sections(formatter: Any, rows: Iterable[tuple[str, str, str]]) -> None:
    """Write rows of heading, name and description, grouped by heading."""
    sections: dict[str, list[tuple[str, str]]] = {}
    for heading, name, description in rows:
        sections.setdefault(heading, []).append((name, description))
    for heading, entries in sections.items():
        with formatter.section(heading):
            formatter.write_dl(entries, col_max=MAX_NAME_COLUMNS)


def _names(option: Any) -> str:
    names = ", ".join((*sorted(option.opts, key=lambda name: name.startswith("--")), *option.secondary_opts))
    if option.is_flag:
        return names
    return f"{names} {option.metavar}"


def _description(parameter: Any) -> str:
    """The help text, followed by the default and the environment variable."""
    default = parameter.default
    notes = []
    is_option = parameter.param_type_name == "option"
    if is_option and parameter.required:
        notes.append("required")
    elif is_option and parameter.secondary_opts:
        notes.append(f"default: {(parameter.opts if default else parameter.secondary_opts)[0]}")
    elif default not in (None, "") and default is not False:
        notes.append(f"default: {_plain(default)}")
    if parameter.envvar:
        notes.append(f"env: {parameter.envvar}")
    text: str = parameter.help
    if notes:
        return f"{text.removesuffix('.')} ({'; '.join(notes)})."
    return text


def _plain(value: object) -> object:
    """A value as it is typed on the command line."""
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, float):
        return f"{value:g}"
    return value
