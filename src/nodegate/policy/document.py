"""Policy documents: the operator's document, merged over the kind's shipped default. Pure.

Tables merge key by key at any depth; lists and scalars replace. So `deny = true` is enough to close a method. The list
`unset` in any table removes keys of the shipped table first. A validation error names the file that sets the offending
key: the operator's or the shipped one.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from nodegate.base.documents import Document
from nodegate.base.plugins import installed_name
from nodegate.base.text.suggestions import did_you_mean
from nodegate.errors import BadDocument, Fault
from nodegate.policy.values import Policy

UNSET = "unset"


@dataclass(frozen=True, slots=True, kw_only=True)
class Layered(Document):
    """The operator's policy document merged over the shipped one. Its data is the merged result, and its line
    numbers are those of the operator's file."""

    base: Document

    def fault(self, key: Sequence[str | int], message: str) -> Fault:
        """Return an error about a policy key, with the file and line that define the key.

        Normally the error names the operator's file. It names the shipped file if that defines a longer prefix of the
        key. For `methods.eth_call.cost`, that is the case if only the shipped file has a table for `eth_call`.
        """
        if len(self.base.known_prefix(key)) > len(self.known_prefix(key)):
            return self.base.fault(key, message)
        return Fault(
            file=self.file, line=self.line_of(key), key=".".join(str(part) for part in key), message=message
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadedPolicy:
    """A policy with its source document, so that errors and warnings can name a file and line."""

    policy: Policy
    document: Document


def kind_of(document: Document) -> str:
    """The kind that a policy document is for. Raises BadDocument if it is missing."""
    kind = document.data.get("kind")
    if not isinstance(kind, str):
        raise BadDocument([document.fault(("kind",), 'set the kind of node, such as kind = "iri"')])
    return installed_name(kind)


def merge(base: Mapping[str, Any], over: Mapping[str, Any]) -> dict[str, Any]:
    """Return `base` with `over` merged into it. Tables merge key by key, all other values are replaced, and the keys
    in a table's `unset` list are removed first."""
    unset = _unset(over)
    merged = {key: value for key, value in base.items() if key not in unset}
    for key, value in over.items():
        below = merged.get(key)
        if isinstance(value, Mapping):
            if not isinstance(below, Mapping):
                below = {}
            merged[key] = merge(below, value)
        elif key != UNSET or not isinstance(value, list):
            merged[key] = value
    return merged


def unset_faults(own: Document, base: Mapping[str, Any]) -> list[Fault]:
    """Return an error for each key that the operator's document unsets but the shipped one lacks. A typo would
    otherwise leave the shipped rule active."""
    faults = []
    for path, table in _tables(own.data):
        shipped = _at(base, path)
        known = list(shipped) if isinstance(shipped, Mapping) else []
        for name in _unset(table):
            if name not in known:
                message = f"the shipped policy has no {name!r} here{did_you_mean(str(name), known)}"
                faults.append(own.fault((*path, UNSET), message))
    return faults


def removals(before: Document | None, after: Document | None) -> list[str]:
    """Describe what is lost when one operator's policy document replaces another, in one phrase each: keys and list
    items that the new one leaves out, and shipped keys that it newly unsets. None stands for no document."""
    old = {} if before is None else before.data
    new = {} if after is None else after.data
    found = []
    for path, table in _tables(old):
        kept = _at(new, path)
        if not isinstance(kept, Mapping):
            # The new document lacks this whole table. That was reported with its parent table, so do not list its keys
            # too.
            continue
        for key, value in table.items():
            if key not in kept and (*path, key) != ("kind",):
                found.append(_dotted(*path, key))
            elif isinstance(value, list) and isinstance(kept.get(key), list):
                found += [f"{item} from {_dotted(*path, key)}" for item in value if item not in kept[key]]
    for path, table in _tables(new):
        was = _at(old, (*path, UNSET))
        fresh = [name for name in _unset(table) if not isinstance(was, list) or name not in was]
        found += [f"the shipped {_dotted(*path, str(name))}" for name in fresh]
    return found


def _unset(table: Mapping[str, Any]) -> list[Any]:
    """Return the names in a table's `unset` list: the shipped keys that the operator removes. The result is empty if
    `unset` is not a list, as when a method happens to be named `unset`."""
    names = table.get(UNSET)
    return names if isinstance(names, list) else []


def _tables(
    data: Mapping[str, Any], path: tuple[str, ...] = ()
) -> Iterator[tuple[tuple[str, ...], Mapping[str, Any]]]:
    yield path, data
    for key, value in data.items():
        if isinstance(value, Mapping):
            yield from _tables(value, (*path, key))


def _at(data: object, path: Sequence[str]) -> object:
    for key in path:
        if not isinstance(data, Mapping):
            return None
        data = data.get(key)
    return data


def _dotted(*path: str) -> str:
    return ".".join(f'"{key}"' if "." in key else key for key in path)
