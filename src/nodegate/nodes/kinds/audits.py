"""What can be checked about a third party's node, by kind: the schema of `data/audits.toml`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cache
from hashlib import blake2b
from importlib import import_module, resources
from types import ModuleType
from typing import Any

import msgspec
from msgspec import Struct

_ABBREVIATIONS = {
    # Some nodes read a hash with many leading zeros as a number, or as "latest".
    "<HASH>": "0x(?!0{48})[0-9a-fA-F]{64}",
    "<ADDRESS>": "0x[0-9a-fA-F]{40}",
    "<HEX>": "0x(?:0|[1-9a-f][0-9a-f]{0,11})",
    "<BLOCK>": "(?:0x[1-9a-f][0-9a-f]{0,11}|latest|safe|finalized)",
    "<DECIMAL>": "(?:0|[1-9][0-9]{0,14})",
    "<BASE58>": "[1-9A-HJ-NP-Za-km-z]{32,44}",
}


class Lookup(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A call, or a GET request for `path`, and the path of the `field` that matters in its result."""

    method: str = ""
    params: tuple[Any, ...] = ()
    path: str = ""
    field: str = ""


class Source(Lookup, frozen=True, kw_only=True):
    """Another way to find an item. In `params`, `{PATH}` is the item's field, `{PATH:number}` the same as a number,
    and `{params.N}` the client's argument.

    The result is the item, or its `field` lists the item or the item's `member`. With `shape`, each field of the item is
    at that path of the result. `by_height`: the lookup is only used if the item's block is final."""

    member: str = ""
    shape: dict[str, str] = {}
    by_height: bool = False


class Marker(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The methods that create something with a random id in a node's memory, and delete it by that id."""

    create: str
    delete: str


class StateProof(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Shows that a node has the state of `{block}`, the last argument of a client's call. One of the `accounts` lookups
    finds an `{account}` that had funds then, and the `balance` lookup reads them at that block."""

    accounts: tuple[Lookup, ...]
    balance: Lookup


class Rule(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Of the rules with the same `fields`, only the first that matches a call applies."""

    calls: tuple[str, ...]
    """Patterns for a REST path, or for a method and its arguments as compact JSON with sorted keys. The group `height` is
    a block's number: once that is final, the results must be equal whatever their anchors. The group `anchor` is the
    items' anchor, whatever the node says."""
    items: str | None = None
    """The path of a list whose items are checked one by one. By default, the result is the only item."""
    is_set: bool = False
    """The items' positions mean nothing."""
    subject: str = ""
    """The field that says what an item is about. Outside a set, it repeats what the client has asked for."""
    anchor: tuple[str, ...] = ()
    """The paths that determine an item, such as its block's hash. Without any, the arguments or the subject do."""
    height: str = ""
    """The path of the number of an item's block."""
    fields: str = ""
    """Names the list of the fields that are compared, at any depth."""
    absent: dict[str, tuple[str, ...]] = {}
    """By path, the values with which a node says that it lacks the item."""
    reads_state: bool = False
    may_be_shifted: bool = False
    """The result is a page of blocks. See `Differences.more_pages`."""
    may_be_pending: bool = False
    """An item that names no block may be known to one node only."""
    may_be_unknown: bool = False
    """So may any item, because the client can ask for an orphaned or pending block."""
    outlives_blocks: bool = False
    """A node may keep an item after it has pruned the item's block."""
    sources: tuple[Source, ...] = ()
    """They are tried in turn for an item that the witness has not returned."""

    def match(self, call: str) -> re.Match[str] | None:
        return next(filter(None, (_compiled(pattern).fullmatch(call) for pattern in self.calls)), None)


class Submission(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A `method` that executes a transaction. It is never repeated: its result counts as one of the `lookup`, in which
    `{digest}` is computed from the request, in base58."""

    method: str
    names: tuple[str, ...]
    """Those of its first argument, which is the transaction in base64."""
    digest_prefix: str
    lookup: Lookup
    unsettled: frozenset[str] = frozenset()
    """The fields of the result that its node cannot know yet."""

    def digest_of(self, transaction: bytes) -> bytes:
        return blake2b(self.digest_prefix.encode() + transaction, digest_size=32).digest()


class KindAudits(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    codec: str = ""
    """For an API without JSON, the module that translates its messages, as `rebased_grpc.audited` does."""
    rules: tuple[Rule, ...] = ()
    fields: dict[str, frozenset[str]] = {}
    block: Lookup | None = None
    """Finds a block's hash, which shows whether two nodes are on the same chain."""
    state: StateProof | None = None
    submission: Submission | None = None
    is_case_sensitive: bool = False
    """Results may have names that differ only in case. Otherwise these are read as one, as clients in Go read them."""
    identity: Lookup | None = None
    """Finds the node's id in its peer-to-peer network."""
    marker: Marker | None = None
    """Recognises a node whose public API has no such id."""


@cache
def names_of(kind: str) -> frozenset[str]:
    """All fields that audits read in this kind's results."""
    audits = audits_of(kind)
    paths = (
        path for rule in audits.rules for path in (rule.items or "", rule.subject, rule.height, *rule.anchor)
    )
    return frozenset(name for path in paths for name in path.split(".")).union(*audits.fields.values())


def audits_of(kind: str) -> KindAudits:
    return _by_kind().get(kind, KindAudits())


def codec_of(kind: str) -> ModuleType | None:
    name = audits_of(kind).codec
    return import_module(f"{__package__}.{name}") if name else None


@cache
def _by_kind() -> Mapping[str, KindAudits]:
    content = (resources.files(__package__) / "data/audits.toml").read_bytes()
    return msgspec.toml.decode(content, type=dict[str, KindAudits])


@cache
def _compiled(pattern: str) -> re.Pattern[str]:
    for name, expansion in _ABBREVIATIONS.items():
        pattern = pattern.replace(name, expansion)
    return re.compile(pattern, re.ASCII)
