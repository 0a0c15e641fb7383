"""Marks a configuration with the release that wrote it, and says which releases this one can take over from. Pure."""

from __future__ import annotations

import re

from nodegate import __version__
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.rendering import parse_config_hash

PRECEDING_RELEASE = "0.9.0"
"""The oldest release with whose HAProxy, relay and saved configuration this one works."""

_VARIABLE = "NODEGATE_RELEASE"
_MARK = re.compile(rf"^ +setenv {_VARIABLE} (\S+)$", re.MULTILINE)
_MARK_OF_0_9 = re.compile(r"/internals-[0-9a-f]{12}\.lua ")
"""Release 0.9.0 does not state its version, but it is the first to load this program."""


def process_line() -> Words:
    """Return the `global` line that names this release. It counts for the config hash, so every upgrade renews it."""
    return words("setenv", _VARIABLE, __version__)


def is_too_old(version: str) -> bool:
    """Whether the nodegate `version` is older than the preceding release."""
    return release_numbers(version) < release_numbers(PRECEDING_RELEASE)


def is_config_too_old(text: str) -> bool:
    """Whether a nodegate older than the preceding release wrote the configuration `text`."""
    if mark := _MARK.search(text):
        return is_too_old(mark[1])
    return bool(parse_config_hash(text)) and is_too_old("0.9.0" if _MARK_OF_0_9.search(text) else "0")


def release_numbers(version: str) -> list[int]:
    """The major, minor and patch numbers of a nodegate `version`, for comparing releases."""
    return [int(number) for number in re.findall(r"[0-9]{1,9}", version)[:3]]
