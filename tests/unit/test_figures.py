"""Measured figures stand in docs/benchmarks.md. The README and the limitations only quote them."""

from __future__ import annotations

import re

import pytest

from support.manual import Page

BENCHMARKS = Page.read("benchmarks.md")
README = Page.read("../README.md")
NUMBER = re.compile(r"\d+(?:[.,]\d+)*")
TITLES = {
    title.lower().replace("'", "").replace(" ", "-"): title
    for title in re.findall(r"^##+ (.+)", BENCHMARKS.text, re.MULTILINE)
}
"""The titles of the benchmarks' sections, by anchor."""


def cells(page: Page) -> set[tuple[str, str, str]]:
    """The row's label, the column's label and the text of each cell in the page's tables."""
    found = set()
    for table in re.findall(r"(?:^\|.*\n)+", page.text, re.MULTILINE):
        header, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines())
        for label, *texts in rows:
            found |= {(label, column, text) for column, text in zip(header[1:], texts, strict=True)}
    return found


def test_each_cell_of_the_readmes_table_is_one_of_the_benchmarks() -> None:
    """Cells that link to the benchmarks are checked by the next test."""
    quoted = {cell for cell in cells(README.section("Figures")) if "benchmarks.md#" not in cell[2]}
    assert quoted
    assert quoted - cells(BENCHMARKS) == set()


@pytest.mark.parametrize("path", ["../README.md", "limitations.md"])
def test_the_numbers_in_a_link_to_the_benchmarks_are_in_that_section(path: str) -> None:
    links = re.findall(r"\[([^\]]*\d[^\]]*)\]\((?:docs/)?benchmarks\.md#([\w-]+)\)", Page.read(path).text)
    assert links
    for text, anchor in links:
        section = BENCHMARKS.section(TITLES[anchor])
        assert set(NUMBER.findall(text)) <= set(NUMBER.findall(section.text)), text
