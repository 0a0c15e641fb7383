"""The generated reference pages are current and complete, and the example configuration loads."""

from __future__ import annotations

import re
import runpy
import tomllib
from pathlib import Path

import pytest

from nodegate.haproxy.config.providers.quotas import PERMANENT_RULES
from nodegate.policy.reasons import GATEWAY_RESPONSES, RULES
from nodegate.settings.load import load_settings
from nodegate.settings.sections import Settings

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
GENERATOR = runpy.run_path(str(ROOT / "scripts" / "reference.py"))
SECTIONS = GENERATOR["sections"]()


@pytest.mark.parametrize("name", GENERATOR["PAGES"])
def test_a_generated_page_is_current_and_describes_every_item(name: str) -> None:
    page = GENERATOR["page"](name)
    assert re.findall(r"^\|.*\| +\|$", page, re.MULTILINE) == [], "these rows have no description"
    assert re.findall(r"^#.*\n\n\n", page, re.MULTILINE) == [], "these sections have no description"
    is_current = (DOCS / "reference" / name).read_text("utf-8") == page
    assert is_current, "run `make format`"


def test_only_the_text_below_a_pages_notice_is_generated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    generate = GENERATOR["page"]
    monkeypatch.setitem(generate.__globals__, "REFERENCE", tmp_path)
    path = tmp_path / "event-kinds.md"
    written = f"# Events\n\nAn edit.\n\n{GENERATOR['PARTIAL_NOTICE']}"
    path.write_text(f"{written}.*\n\nA stale table.\n", "utf-8")
    page = generate(path.name)
    assert page.startswith(written)
    assert "A stale table." not in page

    path.write_text("# Events\n\nA stale table.\n", "utf-8")
    with pytest.raises(ValueError, match="lacks a line"):
        generate(path.name)


def test_the_error_codes_include_rules_from_every_source() -> None:
    """The rules of providers are read from Lua, and those of node failures from an HAProxy expression."""
    generated = "\n".join(GENERATOR["error_codes"]())
    rules = re.findall(r"^\| `([a-z0-9-]+)` \|", generated, re.MULTILINE)
    assert len(rules) == len(set(rules))
    assert {*RULES, *GATEWAY_RESPONSES, *PERMANENT_RULES, "queue", "no-node", "timeout"} <= set(rules)


def test_the_example_loads_and_shows_every_section() -> None:
    path = DOCS / "nodegate.example.toml"
    loaded = load_settings(path, {})
    assert set(tomllib.loads(path.read_text(encoding="utf-8"))) == set(Settings.model_fields)
    assert loaded.nodes
    assert loaded.pools


def test_the_settings_that_the_example_comments_out_exist() -> None:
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
