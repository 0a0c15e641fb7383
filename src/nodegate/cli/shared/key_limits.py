"""The options that `nodegate keys` and `nodegate plans` share."""

from __future__ import annotations

from dataclasses import dataclass, field, make_dataclass
from typing import Annotated, Any

from typer import Option

from nodegate.errors import BadDocument
from nodegate.keys.limits import DEFAULTS, FLAGS, LIMITS, LISTS, WORDINGS

NONE = "none"
"""The value that lifts a restriction."""

_NOTE = Option(
    "--note", metavar="TEXT", help="Free text for operators, such as a customer's name. Clients never see it."
)


def restriction(name: str, metavar: str | None, text: str) -> Any:
    return Option(
        name, metavar=metavar, help=text, rich_help_panel=f"Restrictions (the value `{NONE}` removes one)"
    )


def _annotation(limit: str) -> Any:
    """Build the `Annotated` type that tells Typer how to offer an API key's limit as a command-line option. `limit` is
    the name of the limit's field."""
    wording = WORDINGS[limit]
    option = f"--{wording.option}"
    if limit in FLAGS:
        return Annotated[bool | None, Option(f"{option}/--no-{wording.option}", help=wording.help)]
    if limit in LISTS:
        return Annotated[list[str] | None, restriction(option, wording.metavar, wording.help)]
    if DEFAULTS[limit] is None:
        return Annotated[str | None, restriction(option, wording.metavar, wording.help)]
    return Annotated[int | None, Option(option, help=wording.help)]


_ANNOTATIONS = {"note": Annotated[str | None, _NOTE]} | {limit: _annotation(limit) for limit in LIMITS}
_Fields: Any = make_dataclass(
    "_Fields",
    [(name, annotation, field(default=None)) for name, annotation in _ANNOTATIONS.items()],
    frozen=True,
    kw_only=True,
)


@dataclass(frozen=True, kw_only=True)
class LimitOptions(_Fields):  # type: ignore[misc]
    """The command-line options that set the limits and the note of an API key or of a plan (a shared set of limits)."""

    def document(self) -> dict[str, Any]:
        """The options that the user has given, as a JSON body for the admin API. Raises BadDocument for an invalid
        value."""
        given = {name: getattr(self, name) for name in _ANNOTATIONS}
        return {name: _setting(name, value) for name, value in given.items() if value not in (None, [])}


def _setting(name: str, value: Any) -> Any:
    if name in LISTS:
        return [] if value == [NONE] else comma_separated(value)
    if name == "note" or not isinstance(value, str):
        return value
    if value == NONE:
        return None
    if not value.isdecimal() or len(value) > 18:
        raise BadDocument.at(f"--{WORDINGS[name].option}", f"{value!r} is not a whole number or `{NONE}`")
    return int(value)


def comma_separated(values: list[str]) -> list[str]:
    return [part.strip() for each in values for part in each.split(",")]
