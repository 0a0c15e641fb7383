"""Expands the environment variables in other gateways' files. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from re import Match, Pattern

from nodegate.base.text.redaction import looks_secret
from nodegate.settings.nodes import KEY

_BRACED = r"\$\{(\w+)\}"
_BARE = r"\$([A-Za-z_]\w*)"

ANYWHERE = re.compile(rf"{_BRACED}|{_BARE}")
"""eRPC's syntax: it expands `${NAME}` and `$NAME` in the whole file."""

TEMPLATE = re.compile(rf"{_BRACED}|(?<![^/= ]){_BARE}")
"""Matches environment variables in files that are meant for `envsubst`: `${NAME}` anywhere, and `$NAME` only at the
start of a word, so that a password can contain `$`."""

PROXYD = re.compile(rf"{TEMPLATE.pattern}|^\\")
"""proxyd's syntax: a value that is `$NAME` is expanded, unless a leading backslash escapes it."""

DSHACKLE = re.compile(rf"{_BRACED}|(?<=[/=]){_BARE}")
"""The syntax of dshackle's files. dshackle itself expands only `${NAME}`, so a password may begin with `$`. `$NAME` is
recognised only after `/` or `=`, as in a URL."""

_SECRET_NAME = re.compile(
    r"(?:key|token|secret|auth|pass(?:w(?:or)?d)?)(?![a-z])(?!.*(?:host|port|path|url))", re.IGNORECASE
)


class UnusableUpstream(ValueError):
    """An upstream in another gateway's configuration cannot become a node. The message is shown after the words
    "ignored, because". It must not quote the value of an environment variable."""


@dataclass(frozen=True, slots=True)
class Variables:
    """Finds and expands the environment variables in another gateway's configuration. `syntax` is the pattern that
    matches a variable. `environ` has their values, or is None if this file may not read the environment."""

    syntax: Pattern[str]
    environ: Mapping[str, str] | None

    def found_in(self, text: str) -> list[tuple[str, int]]:
        """The name and the position of each variable."""
        return [(name, match.start()) for match in self.syntax.finditer(text) if (name := _name(match))]

    def names_in(self, *values: str) -> list[str]:
        return list(dict.fromkeys(name for value in values for name, _ in self.found_in(value)))

    def value_of(self, name: str) -> str:
        """The variable's value; empty if it is not set."""
        return (self.environ or {}).get(name, "").strip()

    def has_secret_name(self, name: str) -> bool:
        return _SECRET_NAME.search(name) is not None

    def is_secret(self, name: str) -> bool:
        return self.has_secret_name(name) or looks_secret(self.value_of(name))

    def require(self, names: list[str]) -> None:
        """Raise UnusableUpstream if any of these variables has no value. The message names all that have none."""
        unset = [name for name in names if not self.value_of(name)]
        if unset and self.environ is None:
            raise UnusableUpstream(f"only `nodegate nodes import` resolves {' and '.join(unset)}")
        if len(unset) == 1:
            raise UnusableUpstream(f"the variable {unset[0]} is not set")
        if unset:
            raise UnusableUpstream(f"the variables {' and '.join(unset)} are not set")

    def expanded(self, text: str, reference: str = "") -> str:
        """Expand the environment variables in `text`, leaving unset ones as they are. The variable named `reference`
        holds the API key, and is replaced by the placeholder `{key}`."""

        def value(match: Match[str]) -> str:
            if not (name := _name(match)):  # proxyd's escaping backslash
                return ""
            return KEY if name == reference else self.value_of(name) or match[0]

        return self.syntax.sub(value, text)

    def shown(self, value: object) -> object:
        """Expand the environment variables in a value that node listings will show, such as a name or a table of
        labels. A string is left unexpanded if one of its variables may hold a secret."""
        if isinstance(value, Mapping):
            return {name: self.shown(each) if isinstance(each, str) else each for name, each in value.items()}
        if not isinstance(value, str):
            return value
        if any(self.is_secret(name) or "/" in self.value_of(name) for name in self.names_in(value)):
            return value
        return self.expanded(value)


def _name(match: Match[str]) -> str:
    return match[1] or match[2] or ""
