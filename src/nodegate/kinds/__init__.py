"""Adapters for the kinds of node: which probe requests to send, and how to parse the responses. Pure.

Adapters are loaded from two places. Python packages, including plug-ins, register them in the entry point group
`nodegate.protocols`, under the kind's name. A kind file describes one in TOML (`nodegate.base.kind_files`).

This package has what several kinds share. Each built-in kind has a folder in `nodegate.chains`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import cache, lru_cache
from importlib.metadata import EntryPoint
from types import MappingProxyType
from typing import TYPE_CHECKING, cast

from nodegate.base.kind_files import KindFiles, active_kind_files, built_in_kind_files
from nodegate.base.plugins import installed_plugins, package_name, package_of, unknown_kind_message
from nodegate.errors import BadDocument, Malformed, NotFound
from nodegate.model import Answer, Criteria, Node, Question, Reading, Traffic
from nodegate.ports import Adapter, Conventions

if TYPE_CHECKING:
    # These modules load pydantic and all settings, so they are imported only where needed. That saves the relay 8 MB.
    from nodegate.base.documents import Document
    from nodegate.kinds.files.adapter import FileKind

PACKAGE = "nodegate"

_REQUIRED_ATTRIBUTES = ("kind", "traffic", "criteria", "faults", "ask", "read")

_TYPES: Mapping[str, type] = {"traffic": Traffic, "criteria": Criteria, "conventions": Conventions}
"""Required types of an adapter's attributes; `conventions` is optional."""


def adapters() -> Mapping[str, Adapter]:
    """All installed adapters by kind, sorted by name. A broken plug-in or kind file gets a `BrokenKind`, so that its
    nodes are down with a reason and other kinds keep working."""
    return adapters_with(active_kind_files())


# One entry is for the kind files in use, and one for the new files that a reload is validating.
@lru_cache(maxsize=2)
def adapters_with(files: KindFiles) -> Mapping[str, Adapter]:
    """Return all adapters by kind: built-in ones, plug-ins, and those that the operator's TOML `files` define. An
    operator's file or a plug-in replaces a built-in TOML definition of the same name."""
    found: dict[str, Adapter] = {kind: _built_in_kind(kind) for kind in built_in_kind_files()}
    for kind, document in files.documents.items():
        try:
            found[kind] = load_kind_file(kind, document)
        except BadDocument as error:
            found[kind] = BrokenKind(kind, "; ".join(map(str, error.faults)))
    for kind, points in installed_plugins().items():
        own = [point for point in points if package_name(point) == PACKAGE]
        if len(points) > 1 and not own:
            names = " and ".join(sorted(map(package_name, points)))
            found[kind] = BrokenKind(
                kind, f"the packages {names} both provide the node kind {kind!r}; uninstall one"
            )
        else:
            found[kind] = _load_adapter(*(own or points)[:1])
    return MappingProxyType(dict(sorted(found.items())))


@cache
def _built_in_kind(kind: str) -> FileKind:
    from nodegate.base.documents import parse
    from nodegate.kinds.files.adapter import file_kind

    path = built_in_kind_files()[kind]
    return file_kind(kind, parse(path.read_text(encoding="utf-8"), file=f"defaults/{path.name}"))


def load_kind_file(kind: str, document: Document | BadDocument) -> FileKind:
    """Build the adapter for a kind that an operator has defined in a TOML file. Raises BadDocument if the file is
    invalid, or if an installed package already provides the kind."""
    from nodegate.kinds.files.adapter import file_kind

    if isinstance(document, BadDocument):
        raise BadDocument(document.faults)
    if kind in installed_plugins():
        message = f"the package {package_of(kind)} provides the node kind {kind!r}; rename the file"
        raise BadDocument.at(document.file, message)
    return file_kind(kind, document)


def faults() -> tuple[str, ...]:
    """Problems with installed kinds, one sentence each, naming the package."""
    unusable = (adapter.fault for adapter in adapters().values() if isinstance(adapter, BrokenKind))
    shadowed = (
        f"the package {package_name(point)} provides the node kind {kind!r}, which is built in; it is not used"
        for kind, points in installed_plugins().items()
        if any(package_name(other) == PACKAGE for other in points)
        for point in points
        if package_name(point) != PACKAGE
    )
    return (*unusable, *shadowed)


def _load_adapter(point: EntryPoint) -> Adapter:
    package = package_name(point)
    kind = point.name
    subject = f"the node kind {kind!r} of the package {package}"
    try:
        adapter = point.load()()
        if missing := [name for name in _REQUIRED_ATTRIBUTES if not hasattr(adapter, name)]:
            return BrokenKind(kind, f"{subject} lacks {', '.join(missing)}")
        if adapter.kind != kind:
            return BrokenKind(
                kind, f"the package {package} provides {adapter.kind!r} under the name {kind!r}"
            )
        for name, expected_type in _TYPES.items():
            if not isinstance(getattr(adapter, name, expected_type()), expected_type):
                return BrokenKind(
                    kind, f"{subject} cannot be used: its {name} is not a {expected_type.__name__}"
                )
    except Exception as error:  # a plug-in may fail in any way
        return BrokenKind(kind, f"{subject} cannot be loaded: {type(error).__name__}: {error}")
    return cast(Adapter, adapter)


def option_faults(adapter: Adapter, node: Node) -> tuple[str, ...]:
    """Validate the node's options with `Adapter.faults`. Raises Malformed, naming the package, if that call fails."""
    try:
        return tuple(adapter.faults(node))
    except Exception as error:  # a plug-in may fail in any way
        text = f"{type(error).__name__}: {error}"
        raise Malformed(f"the package {package_of(node.kind)} fails on the node's options: {text}") from error


def conventions_of(kind: str) -> Conventions:
    """Return a kind's defaults, such as its usual port, headers and policy file. A kind that declares none, or is not
    installed, gets generic ones."""
    found: Conventions = getattr(adapters().get(kind), "conventions", Conventions())
    return found


def adapter_of(kind: str) -> Adapter:
    """The adapter of `kind`. Raises NotFound, naming the kinds that exist."""
    known = adapters()
    if kind not in known:
        raise NotFound(unknown_kind_message(kind, known))
    return known[kind]


def single_question(adapter: Adapter, node: Node) -> Question | None:
    """A single request that shows whether the node responds; None if the adapter has no request, or fails."""
    probed = replace(node, options={**node.options, **conventions_of(node.kind).single_question})
    try:
        return next(iter(adapter.ask(probed, ())), None)
    except Exception:  # a plug-in may fail in any way; the prober logs the error
        return None


def typical_request(kind: str) -> Question:
    """A request that every node of the kind supports. Raises NotFound for an unknown kind."""
    node = Node(id="any", url="http://any", kind=kind)
    return single_question(adapter_of(kind), node) or Question(method="GET")


class BrokenKind:
    """Placeholder for a kind that cannot be loaded; `fault` describes the problem with its package or file."""

    traffic = Traffic()
    criteria = Criteria()
    conventions = Conventions(guarded=True)
    """Turns the firewall on by default. A safety check may keep this kind's nodes in service, and they must not be left
    unprotected."""

    def __init__(self, kind: str, fault: str) -> None:
        self.kind = kind
        self.fault = fault

    def faults(self, node: Node) -> tuple[str, ...]:
        """Report no errors, because a broken kind cannot validate options."""
        return ()

    def ask(self, node: Node, answers: tuple[Answer, ...]) -> tuple[Question, ...]:
        return ()

    def read(self, node: Node, answers: tuple[Answer, ...]) -> Reading:
        raise Malformed(self.fault)
