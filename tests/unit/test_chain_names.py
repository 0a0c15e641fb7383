"""What is particular to a chain is in its folder. The import contracts keep other code from importing it."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import nodegate
from nodegate.base.chains import chain_folders

SOURCE = Path(nodegate.__file__).parent
OWN = ("chains/", "lab/", "cli/lab/", "cli/demo/")
KINDS = chain_folders().keys() - {"http"}

EXCEPTIONS = {
    "base/chains.py": "the kinds that are defaults, and the pair that shares its nodes",
    "host/doctor/gather/process.py": "runs on the audited host without nodegate, and lists the usual units",
    "host/provision/document.py": "the fleet file has keys for each node software",
    "host/provision/kinds.py": "each node software's files, ports and limits",
    "host/provision/node.py": "each node software's command line",
    "host/provision/reading.py": "which keys of the fleet file fit which node software",
    "nodes/neighbours/values.py": "only these two kinds have an API for neighbours",
    "nodes/records/lists/gateways.py": "another gateway's file implies the kind of its nodes",
    "policy/values.py": "`transaction_hash` names the algorithms that the guard has",
}

_CHAIN_WORD = re.compile(
    r"(?<![a-z])(evm|eth|ethereum|beacon|bitcoin|cometbft|rebased|hornet|iri|iota)(?![a-z])"
)


_KIND = re.compile(rf"\b(?:{'|'.join(KINDS)})\b")


def words(path: Path, wanted: re.Pattern[str]) -> Iterator[str]:
    """The names and the strings in a module's code, without its docstrings and messages. Parsing is slow, so a module has none
    unless its text in lower case has something `wanted`."""
    text = path.read_text()
    for node in ast.walk(ast.parse(text if wanted.search(text.lower()) else "")):
        for field in ("id", "attr", "name", "module", "value"):
            if isinstance(word := getattr(node, field, None), str) and " " not in word:
                yield word


def test_only_the_listed_files_name_a_kind() -> None:
    files = {path.relative_to(SOURCE).as_posix(): path for path in SOURCE.rglob("*.py")}
    naming = {
        name for name, path in files.items() if not name.startswith(OWN) and KINDS & set(words(path, _KIND))
    }
    assert naming == set(EXCEPTIONS)


def test_the_relay_the_daemon_and_haproxys_configuration_name_no_chain_and_none_of_its_methods() -> None:
    files = [
        path for folder in ("relay", "daemon", "haproxy/config") for path in (SOURCE / folder).rglob("*.py")
    ]
    naming = [
        path.name
        for path in files
        if any(_CHAIN_WORD.search(each.lower()) for each in words(path, _CHAIN_WORD))
    ]
    assert naming == ["known_calls.py"]
