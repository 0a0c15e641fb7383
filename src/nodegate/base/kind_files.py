"""Finds kind files, the TOML definitions of node kinds, and holds the operator's files that this process uses.
`nodegate.kinds` interprets them."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import cache, cached_property, wraps
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar
from weakref import WeakKeyDictionary

from nodegate.base.chains import chain_folders
from nodegate.base.files.text import UnusableFile, read_text
from nodegate.errors import BadDocument

if TYPE_CHECKING:
    from nodegate.base.documents import Document

FOLDER = "kinds"
"""The name of the folder with the operator's kind files, next to nodegate.toml."""
FOLDER_VARIABLE = "NODEGATE_KINDS"

Value = TypeVar("Value")

_PROBE_KEY = re.compile(r"""^[ \t]*(?:\[[ \t]*["']?probe\b|["']?probe["']?[ \t]*[.=])""", re.MULTILINE)
_CONFIG_TABLES = frozenset({"gateway", "nodes", "pools", "registry", "sources"})
"""Tables that distinguish a nodegate.toml from a kind file. Both may have a table `probe`."""


@dataclass(frozen=True, eq=False)
class KindFiles:
    """The operator's kind files (TOML definitions of node kinds), as read from `folder`. `documents` maps each kind's
    name to its parsed file, or to the error that prevented parsing."""

    folder: Path | None = None
    documents: Mapping[str, Document | BadDocument] = field(default_factory=dict)

    @cached_property
    def digests(self) -> Mapping[str, str]:
        """A short hash of each readable file, by kind. Comments and layout do not affect it."""
        return {
            kind: sha256(json.dumps(each.data, sort_keys=True, default=str).encode()).hexdigest()[:8]
            for kind, each in self.documents.items()
            if not isinstance(each, BadDocument)
        }


def cached_per_files(derive: Callable[[str, KindFiles], Value]) -> Callable[[str, KindFiles], Value]:
    """Decorator that caches `derive(kind, files)` for as long as the `files` object exists. Each reload creates a new
    `KindFiles` object, so it starts with an empty cache."""
    results: WeakKeyDictionary[KindFiles, dict[str, Value]] = WeakKeyDictionary()

    @wraps(derive)
    def cached(kind: str, files: KindFiles) -> Value:
        by_kind = results.setdefault(files, {})
        if kind not in by_kind:
            by_kind[kind] = derive(kind, files)
        return by_kind[kind]

    return cached


def kind_folder(config: Path | None, environ: Mapping[str, str]) -> Path | None:
    """The folder of the kind files that belong to the nodegate.toml at `config`. It need not exist."""
    if named := environ.get(FOLDER_VARIABLE):
        return Path(named).expanduser().absolute()
    if config is None:
        return None
    return config.expanduser().absolute().parent / FOLDER


def kind_paths(folder: Path | None) -> dict[str, Path]:
    """The kind files in `folder`, by kind. Hidden files are skipped, because editors create them."""
    try:
        paths = []
        if folder is not None:
            paths = sorted(folder.glob("[!.]*.toml"))
    except OSError:
        return {}
    return {path.stem: path for path in paths if _is_kind_file(path)}


def _is_kind_file(path: Path) -> bool:
    """Whether a TOML file defines a node kind, as opposed to a policy or other settings. Such a file is recognised by
    its table `probe`, even if the file has errors."""
    try:
        data = _load(path).data
    except BadDocument:
        try:
            return _PROBE_KEY.search(read_text(path)) is not None
        except UnusableFile:
            # Count an unreadable file as a kind file, so that its error is reported. It may be meant to override a
            # shipped kind.
            return not path.is_dir()
    if "probe" in data and _CONFIG_TABLES.isdisjoint(data):
        return True
    # Also accept a file whose `probe` table has a misspelt name, recognised by its subtable `height`. If the file were
    # skipped, a shipped kind that it is meant to override would silently stay in effect.
    tables = (table for name, table in data.items() if name != "methods" and isinstance(table, dict))
    return any(isinstance(table.get("height"), dict) for table in tables)


def read_kind_files(folder: Path | None) -> KindFiles:
    documents: dict[str, Document | BadDocument] = {}
    for kind, path in kind_paths(folder).items():
        try:
            documents[kind] = _load(path)
        except BadDocument as error:
            documents[kind] = error
    return KindFiles(folder, documents)


@cache
def built_in_kind_files() -> Mapping[str, Path]:
    """The paths of the shipped TOML files that define node kinds, by kind. Files without a table `probe` are left out:
    they hold only the policy of a kind that is written in Python."""
    paths = {kind: folder / f"{folder.name}.toml" for kind, folder in chain_folders().items()}
    return {kind: path for kind, path in paths.items() if re.search(rb"(?m)^\[probe]", path.read_bytes())}


@dataclass(slots=True)
class _Slot:
    files: KindFiles | Callable[[], KindFiles]


_PROCESS_SLOT = _Slot(KindFiles())
_slot = ContextVar("kind_files", default=_PROCESS_SLOT)


def active_kind_files() -> KindFiles:
    slot = _slot.get()
    if not isinstance(slot.files, KindFiles):
        slot.files = slot.files()
    return slot.files


def use_kind_files(files: KindFiles | Callable[[], KindFiles]) -> None:
    """Activate the operator's definitions of node kinds for all threads. Inside a `kind_files_on_trial` block, they are
    active only within that block. A function is called when the definitions are first needed."""
    _slot.get().files = files


@contextmanager
def kind_files_on_trial() -> Iterator[None]:
    """Make calls of `use_kind_files` in this block affect only this block. A reload can thus validate new definitions
    of node kinds while the rest of the process still uses the old ones."""
    token = _slot.set(_Slot(active_kind_files()))
    try:
        yield
    finally:
        _slot.reset(token)


def _load(path: Path) -> Document:
    from nodegate.base.documents import load  # imported late: the relay runs without pydantic

    return load(path)
