"""Reads pages of the manual, so that a test can follow a guide from its own text.

page = Page.read("guides/backup.md").replace({"/srv/backups": str(tmp_path)})
(config,) = page.blocks("toml")
for command in page.section("Restore").commands():
    ...
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from textwrap import dedent
from typing import Self

DOCS = Path(__file__).parents[2] / "docs"

_FENCE = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)
_HEADING = re.compile(r"^(#+) (?:\d+\. )?(.+)$", re.MULTILINE)
_COMMAND = re.compile(r"^(?:[^\n]*\\\n)*[^\n]+", re.MULTILINE)


@dataclass(frozen=True)
class Page:
    """The Markdown text of a page, or of one of its sections."""

    text: str

    @classmethod
    def read(cls, path: str) -> Self:
        """`path` is relative to `docs`, such as `guides/https.md` or `../README.md`."""
        return cls((DOCS / path).read_text("utf-8"))

    def replace(self, replacements: Mapping[str, str]) -> Self:
        """The page with the test's own addresses and paths. Each string must occur; the longest match wins."""
        assert [old for old in replacements if old not in self.text] == []
        pattern = "|".join(map(re.escape, sorted(replacements, key=len, reverse=True)))
        return (
            type(self)(re.sub(pattern, lambda match: replacements[match[0]], self.text)) if pattern else self
        )

    def section(self, title: str) -> Self:
        """The text under a heading, with its subsections. `title` omits a step's number."""
        prose = _FENCE.sub(
            lambda block: " " * len(block[0]), self.text
        )  # comments in code look like headings
        headings = list(_HEADING.finditer(prose))
        first = next((heading for heading in headings if heading[2] == title), None)
        assert first, f"no heading {title!r} among {[heading[2] for heading in headings]}"
        ends = (
            each.start()
            for each in headings
            if each.start() > first.start() and len(each[1]) <= len(first[1])
        )
        return type(self)(self.text[first.end() : next(ends, None)])

    def blocks(self, *languages: str) -> list[str]:
        """The contents of the fenced blocks in these languages, including those in list items."""
        return [dedent(text) for _, language, text in _FENCE.findall(self.text) if language in languages]

    def commands(self) -> list[str]:
        """The shell commands: the lines of `sh` blocks and the `$ ` lines of `console` blocks, with continuation lines."""
        found = []
        for _, language, text in _FENCE.findall(self.text):
            lines = _COMMAND.findall(dedent(text))
            if language == "sh":
                found += [line for line in lines if not line.startswith("#")]
            elif language == "console":
                found += [line.removeprefix("$ ") for line in lines if line.startswith("$ ")]
        return found
