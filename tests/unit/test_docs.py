"""The documentation says what is true: its command lines are taken, its documents load, its links lead somewhere."""

from __future__ import annotations

import re
import shlex
import tomllib
from collections.abc import Iterator
from functools import reduce
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
from typer.main import get_command

from nodegate.cli import COMMANDS, application, load
from nodegate.common.documents import parse
from nodegate.common.errors import Malformed
from nodegate.common.settings import Settings
from nodegate.core.policy.check import require_valid
from nodegate.core.policy.document import merge
from nodegate.nodes.kinds.policies import load_policy
from nodegate.nodes.registry.records.lists.read import read_list
from nodegate.tools.host.doctor.document import DoctorDocument
from nodegate.tools.host.provision.document import Fleet

ROOT = Path(__file__).parents[2]
PAGES = [*sorted(ROOT.glob("*.md")), *sorted((ROOT / "docs").rglob("*.md"))]
FENCE = re.compile(r"^```(\w*)\n(.*?)^```", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\]\(([^)#\s]+)(?:#[^)]*)?\)")


def blocks(*languages: str) -> Iterator[tuple[str, str]]:
    """Each fenced block in one of the languages, with the page it is on."""
    for page in PAGES:
        for language, text in FENCE.findall(page.read_text("utf-8")):
            if language in languages:
                yield str(page.relative_to(ROOT)), text


def command_lines() -> list[tuple[str, str]]:
    """Every `nodegate …` that a reader is told to type."""
    lines = []
    for page, text in blocks("console", "sh"):
        for line in text.replace("\\\n", " ").splitlines():
            typed = line.removeprefix("$ ")
            if typed.startswith("nodegate "):
                lines.append((page, typed))
    return lines


@pytest.mark.parametrize(("page", "line"), command_lines())
def test_a_documented_command_line_is_one_that_nodegate_takes(page: str, line: str) -> None:
    words = shlex.split(re.split(r" [|&;<>]+ ?", line)[0], comments=True)[1:]
    command: Any = get_command(application())
    context = command.make_context("nodegate", list(words))
    while words := [*context._protected_args, *context.args] if hasattr(command, "commands") else []:
        name = words[0]
        command = load(name) if context.parent is None and name in COMMANDS else command.commands[name]
        context = command.make_context(name, words[1:], parent=context)


def test_the_documentation_has_command_lines() -> None:
    assert len(command_lines()) > 10


def tables() -> dict[str, list[dict[str, Any]]]:
    """The documents in TOML of each page that has some."""
    found: dict[str, list[dict[str, Any]]] = {}
    for page, text in blocks("toml"):
        found.setdefault(page, []).append(tomllib.loads(text))
    return found


@pytest.mark.parametrize(("page", "documents"), tables().items())
def test_what_a_page_writes_into_nodegate_toml_is_valid_together(
    page: str, documents: list[dict[str, Any]]
) -> None:
    settings = [each for each in documents if each.keys() <= Settings.model_fields.keys()]
    assert settings or not page.startswith("docs/configuration")
    Settings.model_validate(reduce(merge, settings, {}))


def test_the_documents_for_hosts_are_valid() -> None:
    found = tables()
    fleet, *more = (
        each for each in found["docs/tools/provision.md"] if "listen" not in each.get("gateway", {})
    )
    for changes in ({}, *more, *found["docs/tools/hardening.md"]):
        Fleet.model_validate(fleet | changes)
    (audit,) = found["docs/tools/doctor.md"]
    DoctorDocument.model_validate(audit)


@pytest.mark.parametrize("page", ["docs/guides/firewall.md", "docs/concepts/firewall.md"])
def test_the_documented_policies_are_sound(page: str) -> None:
    documents = [text for place, text in blocks("toml") if place == page and "kind = " in text]
    assert documents
    for text in documents:
        document = parse(text, file=page)
        require_valid(load_policy(document.data["kind"], document))


@pytest.mark.parametrize(
    ("language", "text"),
    [
        found
        for found in FENCE.findall((ROOT / "docs/reference/node-lists.md").read_text("utf-8"))
        if found[0] != "console"
    ],
)
def test_the_documented_lists_all_mean_the_same_two_nodes(language: str, text: str) -> None:
    found = read_list(text, "-", kind="iri")
    assert [(node.url, node.kind) for node in found.nodes] == [
        ("http://192.0.2.1:14265", "iri"),
        ("https://node.example.org:14267", "iri"),
    ]


def test_every_link_leads_to_a_file() -> None:
    dead = [
        f"{page.name}: {link}"
        for page in PAGES
        for link in LINK.findall(page.read_text("utf-8"))
        if "://" not in link and not (page.parent / link).exists()
    ]
    assert dead == []


def anchors(page: Path) -> set[str]:
    """The names by which a page's headings can be linked to, as GitHub makes them."""
    text = re.sub(r"^```.*?^```", "", page.read_text("utf-8"), flags=re.MULTILINE | re.DOTALL)
    headings = re.findall(r"^#+ (.+)$", text, re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_every_anchor_leads_to_a_heading() -> None:
    dead = [
        f"{page.name}: {link}#{anchor}"
        for page in PAGES
        for link, anchor in re.findall(r"\]\(([^)#\s]*)#([^)\s]+)\)", page.read_text("utf-8"))
        if "://" not in link and anchor not in anchors((page.parent / link) if link else page)
    ]
    assert dead == []


def test_contributing_names_files_that_are_there() -> None:
    text = (ROOT / "CONTRIBUTING.md").read_text("utf-8")
    named = set(re.findall(r"\b(?:src|tests|docs)/[\w/.-]*\w", text))
    assert named
    assert sorted(path for path in named if not (ROOT / path).exists()) == []


def test_every_page_can_be_reached_from_the_readme() -> None:
    seen: set[Path] = set()
    ahead = [ROOT / "README.md"]
    while ahead:
        page = ahead.pop()
        if page in seen or page.suffix != ".md":
            continue
        seen.add(page)
        ahead += [
            (page.parent / link).resolve()
            for link in LINK.findall(page.read_text("utf-8"))
            if "://" not in link
        ]
    assert [str(page.relative_to(ROOT)) for page in PAGES if page not in seen] == []


def test_the_table_of_contents_has_every_page() -> None:
    contents = LINK.findall((ROOT / "docs/README.md").read_text("utf-8"))
    assert {page.name for page in (ROOT / "docs").glob("*.md")} - {"README.md", *contents} == set()


def test_modules_that_the_manual_names_are_there() -> None:
    gone = [
        f"{page.name}: {path}"
        for page in PAGES
        for path in re.findall(r"`([a-z_]+/[\w/]+\.(?:py|lua))`", page.read_text("utf-8"))
        if not (ROOT / path).exists() and not (ROOT / "src/nodegate" / path).exists()
    ]
    assert gone == []


def test_names_that_earlier_pages_told_programs_to_import_go_on_working() -> None:
    assert import_module("nodegate.errors").Malformed is Malformed
    (place,) = import_module("nodegate.host.provision").__path__
    assert (Path(place) / "role").is_dir()
