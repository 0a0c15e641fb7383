"""Checks of every Markdown page: command lines parse, TOML examples are valid, and links resolve."""

from __future__ import annotations

import re
import shlex
import tomllib
from functools import cache, reduce
from importlib import import_module
from itertools import takewhile
from pathlib import Path
from typing import Any

import pytest
import tomlkit
from typer.main import get_command

from nodegate.base.documents import parse, validate
from nodegate.cli import COMMANDS, application, load
from nodegate.errors import Malformed
from nodegate.host.doctor.document import DoctorDocument
from nodegate.host.provision.document import Fleet
from nodegate.host.provision.reading import read_fleet
from nodegate.kinds.files.adapter import file_kind
from nodegate.kinds.policies import load_policy
from nodegate.nodes.records.lists.read import read_list
from nodegate.policy.check import require_valid
from nodegate.policy.document import merge
from nodegate.policy.values import Policy
from nodegate.settings.load import load_settings
from nodegate.settings.sections import Settings
from support.manual import Page

ROOT = Path(__file__).parents[2]
PAGES = [*sorted(ROOT.glob("*.md")), *sorted((ROOT / "docs").rglob("*.md"))]
LINK = re.compile(r"\]\(([^)#\s]+)(?:#[^)]*)?\)")


TEXTS = {str(path.relative_to(ROOT)): Page(path.read_text("utf-8")) for path in PAGES}


def command_lines() -> list[tuple[str, str]]:
    """Every `nodegate …` command in a `console` or `sh` block, also under sudo, with its page."""
    return [
        (name, line)
        for name, page in TEXTS.items()
        for text in page.blocks("console", "sh")
        for line in re.findall(r"^(?:\$ )?(?:sudo )?(nodegate .*)", text.replace("\\\n", " "), re.MULTILINE)
    ]


ROOT_COMMAND = get_command(application())


@pytest.mark.parametrize(("page", "line"), command_lines())
def test_a_documented_command_line_parses(page: str, line: str) -> None:
    _, *words = takewhile(lambda word: word[:1] not in tuple("|&;<>"), shlex.split(line, comments=True))
    command: Any = ROOT_COMMAND
    context = command.make_context("nodegate", list(words))
    while words := [*context._protected_args, *context.args] if hasattr(command, "commands") else []:
        name = words[0]
        command = load(name) if context.parent is None and name in COMMANDS else command.commands[name]
        context = command.make_context(name, words[1:], parent=context)


def test_the_documentation_has_command_lines() -> None:
    assert len(command_lines()) > 10


@cache
def tables() -> dict[str, list[dict[str, Any]]]:
    """The parsed TOML blocks of each page that has some."""
    found = {name: list(map(tomllib.loads, page.blocks("toml"))) for name, page in TEXTS.items()}
    return {name: documents for name, documents in found.items() if documents}


def is_kind_file(document: dict[str, Any]) -> bool:
    return "height" in document.get("probe", {})


def is_settings(document: dict[str, Any]) -> bool:
    return not is_kind_file(document) and document.keys() <= Settings.model_fields.keys()


def is_policy(document: dict[str, Any]) -> bool:
    return not is_settings(document) and document.keys() <= {*Policy.model_fields, "unset"}


@pytest.mark.parametrize("page", tables())
def test_the_settings_on_a_page_are_valid_together(page: str, tmp_path: Path) -> None:
    path = tmp_path / "nodegate.toml"
    path.write_text(tomlkit.dumps(reduce(merge, filter(is_settings, tables()[page]), {})), "utf-8")
    load_settings(path, {}, try_files=False)


@pytest.mark.parametrize("page", tables())
def test_the_policies_on_a_page_are_valid(page: str) -> None:
    """A fragment without `kind` is taken to be for EVM nodes."""
    for text in TEXTS[page].blocks("toml"):
        if is_policy(data := tomllib.loads(text)):
            document = parse(text if "kind" in data else f'kind = "evm"\n{text}', file=page)
            require_valid(load_policy(document.data["kind"], document))


@pytest.mark.parametrize("page", [page for page, each in tables().items() if any(map(is_kind_file, each))])
def test_the_kind_files_on_a_page_are_valid(page: str) -> None:
    for text in TEXTS[page].blocks("toml"):
        if is_kind_file(tomllib.loads(text)):
            validate(Policy, file_kind("example", parse(text, file=page)).policy)


def is_fleet_file(document: dict[str, Any]) -> bool:
    return {"hosts", "ssh"} <= document.keys()


@pytest.mark.parametrize("page", [page for page, each in tables().items() if any(map(is_fleet_file, each))])
def test_the_fleet_files_on_a_page_are_valid(page: str, tmp_path: Path) -> None:
    for document in filter(is_fleet_file, tables()[page]):
        (tmp_path / "fleet.toml").write_text(tomlkit.dumps(document), "utf-8")
        read_fleet(tmp_path / "fleet.toml")


def test_no_toml_block_escapes_validation() -> None:
    """A mistyped table name would otherwise exempt its block. Host tools, node lists and plug-ins have other formats."""
    unknown = [
        (page, list(document))
        for page, documents in tables().items()
        for document in documents
        if not (
            is_settings(document)
            or is_policy(document)
            or is_kind_file(document)
            or is_fleet_file(document)
            or "project" in document
        )
        and not page.startswith(("docs/tools/", "docs/reference/node-lists.md"))
    ]
    assert unknown == []
    assert sum(is_policy(each) for documents in tables().values() for each in documents) >= 3


def test_the_documents_for_hosts_are_valid() -> None:
    found = tables()
    fleet, *more = (
        each for each in found["docs/tools/provision.md"] if "listen" not in each.get("gateway", {})
    )
    for changes in ({}, *more):
        Fleet.model_validate(fleet | changes)
    (expectations,) = found["docs/tools/diagnostics.md"]
    DoctorDocument.model_validate(expectations)


@pytest.mark.parametrize(
    "text", TEXTS["docs/reference/node-lists.md"].blocks("text", "csv", "yaml", "json", "toml", "haproxy")
)
def test_the_documented_lists_all_mean_the_same_two_nodes(text: str) -> None:
    found = read_list(text, "-", kind="iri")
    assert [(node.url, node.kind) for node in found.nodes] == [
        ("http://192.0.2.1:14265", "iri"),
        ("https://node.example.org:14267", "iri"),
    ]


def test_every_link_leads_to_a_file() -> None:
    dead = [
        f"{page.relative_to(ROOT)}: {link}"
        for page in PAGES
        for link in LINK.findall(page.read_text("utf-8"))
        if "://" not in link and not (page.parent / link).exists()
    ]
    assert not dead, "\n".join(dead)


@cache
def anchors(page: Path) -> set[str]:
    """The names by which a page's headings can be linked to, as GitHub makes them."""
    text = re.sub(r"^```.*?^```", "", page.read_text("utf-8"), flags=re.MULTILINE | re.DOTALL)
    headings = re.findall(r"^#+ (.+)$", text, re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_every_anchor_leads_to_a_heading() -> None:
    dead = [
        f"{page.relative_to(ROOT)}: {link}#{anchor}"
        for page in PAGES
        for link, anchor in re.findall(r"\]\(([^)#\s]*)#([^)\s]+)\)", page.read_text("utf-8"))
        if "://" not in link and anchor not in anchors((page.parent / link) if link else page)
    ]
    assert not dead, "\n".join(dead)


def test_the_developers_pages_name_files_that_are_there() -> None:
    pages = (ROOT / "CONTRIBUTING.md", *(ROOT / "docs/developers").glob("*.md"))
    text = "\n".join(page.read_text("utf-8") for page in pages)
    named = set(re.findall(r"\b(?:src|tests|docs)/[\w/.-]*\w", text))
    assert named
    assert sorted(path for path in named if not (ROOT / path).exists()) == []


def test_every_page_can_be_reached_from_the_readme() -> None:
    seen: set[Path] = set()
    ahead = [ROOT / "README.md"]
    while ahead:
        page = ahead.pop()
        if page in seen or page not in PAGES:
            continue
        seen.add(page)
        ahead += [
            (page.parent / link).resolve()
            for link in LINK.findall(page.read_text("utf-8"))
            if "://" not in link
        ]
    assert [str(page.relative_to(ROOT)) for page in PAGES if page not in seen] == []


def test_the_table_of_contents_has_every_page() -> None:
    docs = ROOT / "docs"
    pages = {str(page.relative_to(docs)) for page in docs.rglob("*.md")}
    assert pages - {"README.md", *LINK.findall(TEXTS["docs/README.md"].text)} == set()


def test_modules_that_the_manual_names_are_there() -> None:
    gone = [
        f"{page.name}: {path}"
        for page in PAGES
        for path in re.findall(r"`([a-z_]+/[\w/]+\.(?:py|lua))`", page.read_text("utf-8"))
        if not (ROOT / path).exists() and not (ROOT / "src/nodegate" / path).exists()
    ]
    assert gone == []


def test_import_paths_from_earlier_manuals_still_work() -> None:
    assert import_module("nodegate.errors").Malformed is Malformed
    (place,) = import_module("nodegate.host.provision").__path__
    assert (Path(place) / "role").is_dir()
