"""The manual has every setting as its field describes it, and the example in docs runs."""

from __future__ import annotations

import re
import runpy
import tomllib
from pathlib import Path

import pytest

from nodegate.common.settings import Settings, load_settings

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
TABLES = runpy.run_path(str(ROOT / "scripts" / "settings_tables.py"))
SECTIONS = TABLES["sections"]()


def test_the_manual_has_the_settings_as_they_are() -> None:
    stale = [path.name for path, text in TABLES["pages"]() if path.read_text("utf-8") != text]
    assert stale == [], "run `make format`"


def test_each_table_of_the_file_is_on_one_page_which_configuration_names() -> None:
    headings = [
        name
        for path in DOCS.rglob("*.md")
        for name in re.findall(r"^#+ [^\n]*`(\[[^`\n]+\])`\n", path.read_text("utf-8"), re.MULTILINE)
    ]
    assert sorted(headings) == sorted(SECTIONS)
    index = (DOCS / "reference/configuration.md").read_text("utf-8")
    assert [name for name in SECTIONS if f"[`{name}`](" not in index] == []


@pytest.mark.parametrize("section", SECTIONS)
def test_every_setting_has_a_meaning(section: str) -> None:
    rows = TABLES["table"](SECTIONS[section]).splitlines()[2:]
    assert rows
    assert [row for row in rows if row.count(" | ") != 3 or len(row.rpartition(" | ")[2]) < 10] == []


def test_the_example_loads_and_shows_every_section() -> None:
    path = DOCS / "nodegate.example.toml"
    loaded = load_settings(path, {})
    assert set(tomllib.loads(path.read_text(encoding="utf-8"))) == set(Settings.model_fields)
    assert loaded.nodes
    assert loaded.pools


def test_every_line_that_the_example_has_commented_out_could_be_used(tmp_path: Path) -> None:
    """Lines such as `# haproxy = …` are settings too; a name that is not one any more must not stand there."""
    text = (DOCS / "nodegate.example.toml").read_text(encoding="utf-8")
    section = ""
    checked = 0
    for line in text.splitlines():
        if header := re.fullmatch(r"(?:# )?\[+([a-z_]+)[^\]]*\]+", line):
            section = header.group(1)
        elif setting := re.fullmatch(r"# ([a-z_]+) = .+", line):
            model = next(
                model for name, model in SECTIONS.items() if name.strip("[]").partition(".")[0] == section
            )
            assert setting.group(1) in model.model_fields, line
            tomllib.loads(line.removeprefix("# "))
            checked += 1
    assert checked >= 3


def test_the_toml_blocks_of_the_page_load(tmp_path: Path) -> None:
    page = (DOCS / "reference/configuration.md").read_text(encoding="utf-8")
    blocks = re.findall(r"^```toml\n(.*?)^```", page, re.DOTALL | re.MULTILINE)
    assert blocks
    for number, block in enumerate(blocks):
        path = tmp_path / f"{number}.toml"
        path.write_text(block, encoding="utf-8")
        load_settings(path, {})
