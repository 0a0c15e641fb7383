"""The install commands in messages and docs name available packages, which match nodegate's extras."""

from __future__ import annotations

import re
import tomllib
from html import unescape
from pathlib import Path

ROOT = Path(__file__).parents[2]
COMMAND = re.compile(r"(?:pipx? install|pipx inject nodegate|uv tool install) +(.+?)(?=</|[`#\n]|$)")
PLACES = [*(ROOT / "src").rglob("*.py"), *(ROOT / "src").rglob("*.html"), *(ROOT / "docs").rglob("*.md")]


def commands() -> dict[str, str]:
    """Every install command that users are given, with its location."""
    found = {}
    for path in (*PLACES, ROOT / "README.md"):
        text = unescape(path.read_text("utf-8"))
        for match in COMMAND.finditer(text):
            found[match[1].strip()] = str(path.relative_to(ROOT))
    return found


def test_no_install_command_takes_nodegate_from_a_package_index() -> None:
    """No index has it: whoever publishes something under the name would be installed."""
    bare = re.compile(r"(?<![\w./-])nodegate(?:\[[^\]]*\])?(?![\w\[-]| *@)")
    assert {words: place for words, place in commands().items() if bare.search(words)} == {}


def test_the_packages_that_are_named_are_those_of_the_extras() -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    known = {requirement for group in extras.values() for requirement in group}
    sources = "".join(path.read_text("utf-8") for path in PLACES)
    advice = [*commands(), *re.findall(r"install_command\('(.+?)'\)", sources)]
    named = {match for words in advice for match in re.findall(r"[\w-]+>=[\d.]+(?:,<\d+)?", words)}
    assert named
    assert named <= known
