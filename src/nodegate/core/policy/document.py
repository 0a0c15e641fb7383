"""Policy documents: the operator's document, merged over the kind's shipped default.

Tables merge key by key at any depth; lists and scalars replace. So `deny = true` is enough to close a method.
Every error points to the document that has the key.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from nodegate.common.documents import Document
from nodegate.common.errors import BadDocument, Fault
from nodegate.common.kind_names import installed_name
from nodegate.core.policy.values import Policy


@dataclass(frozen=True, slots=True, kw_only=True)
class Layered(Document):
    """The operator's document merged over a default. `data` is the merged result, `lines` are the operator's."""

    base: Document

    def fault(self, key: Sequence[str | int], message: str) -> Fault:
        """An error at `key`, located in the document that has the longer prefix of it."""
        if len(self.base.known_prefix(key)) > len(self.known_prefix(key)):
            return self.base.fault(key, message)
        return Fault(
            file=self.file, line=self.line_of(key), key=".".join(str(part) for part in key), message=message
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadedPolicy:
    """A policy with its source document, for locating findings."""

    policy: Policy
    document: Document


def kind_of(document: Document) -> str:
    """The kind that a policy document is for. Raises BadDocument if it is missing."""
    kind = document.data.get("kind")
    if not isinstance(kind, str):
        raise BadDocument([document.fault(("kind",), 'set the kind of node, such as kind = "iri"')])
    return installed_name(kind)


def merge(base: Mapping[str, Any], over: Mapping[str, Any]) -> dict[str, Any]:
    """Merge `over` into a copy of `base`: tables key by key; all other values are replaced."""
    merged = dict(base)
    for key, value in over.items():
        below = merged.get(key)
        tables = isinstance(below, Mapping) and isinstance(value, Mapping)
        merged[key] = merge(below or {}, value) if tables else value
    return merged
