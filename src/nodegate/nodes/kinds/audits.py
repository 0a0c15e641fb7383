"""The schema of `data/audits.toml`, which lists for each kind the calls to third parties' nodes that can be audited.

An audit repeats a call on another node, the witness, and compares the items in the results, such as receipts or logs.
"""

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
    """A request that an audit makes: a JSON-RPC call, or a GET request for `path`. `field` is the path of the wanted
    value in its result."""

    method: str = ""
    params: tuple[Any, ...] = ()
    path: str = ""
    field: str = ""


class Source(Lookup, frozen=True, kw_only=True):
    """An alternative lookup for an audited item, such as finding a receipt's transaction in its block.

    In `params`, `{PATH}` stands for a field of the item, `{PATH:number}` for the same as a number, and `{params.N}` for
    an argument of the client's call.

    Without `field`, the result is the item itself. Otherwise `field` is a list that must contain the item, or the value
    of the item's field `member`. `shape` maps each field of the item to its path in a result of a different structure.
    A lookup `by_height` is used only if the item's block is final.
    """

    member: str = ""
    shape: dict[str, str] = {}
    by_height: bool = False


class Marker(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The methods that create and delete a temporary object with a random id in a node's memory, such as a filter. Only
    the node that has created the object can delete it, so it identifies that node."""

    create: str
    delete: str


class StateProof(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The lookups that test whether a node has the state of `{block}`, the last argument of a client's call. One of the
    `accounts` lookups finds an `{account}` that had funds at that block, and `balance` reads its balance there."""

    accounts: tuple[Lookup, ...]
    balance: Lookup


class Rule(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How the results of some calls are audited. Among rules with the same `fields`, only the first that matches a call
    applies."""

    calls: tuple[str, ...]
    """Regular expressions for the calls that the rule covers. They match a REST path, or a method and its arguments as
    compact JSON with sorted keys.

    A group named `height` captures a block number: once that block is final, the results must be equal even if their
    anchors differ. A group named `anchor` captures a block hash, which replaces the anchor that the node has returned.
    """
    items: str | None = None
    """The path of a list whose items are checked one by one. By default, the result is the only item."""
    is_set: bool = False
    """True if the order of the items is meaningless, so that two results' items are paired by identity, not by
    position."""
    subject: str = ""
    """The path of the field that identifies an item, such as a receipt's `transactionHash`. Unless the rule `is_set`,
    this is the id that the client has requested."""
    anchor: tuple[str, ...] = ()
    """The paths of the fields that identify one immutable version of an item, such as its block's hash. If there are
    none, the call's arguments or the `subject` alone determine the item's content."""
    height: str = ""
    """The path of the field that has an item's block number."""
    fields: str = ""
    """The key, in `KindAudits.fields`, of the set of fields to compare. They are compared at any depth."""
    absent: dict[str, tuple[str, ...]] = {}
    """The values that mean "not found", by their path in the item."""
    reads_state: bool = False
    may_be_shifted: bool = False
    """True if the result is a page of blocks, which a pruned IOTA node may return with other blocks' contents. See
    `Differences.more_pages`."""
    may_be_pending: bool = False
    """True if an item without a block may be pending, and so known to only one node."""
    may_be_unknown: bool = False
    """True if any item may be known to only one node, because the client can request an orphaned or pending block."""
    outlives_blocks: bool = False
    """True if a node may keep an item after it has pruned the item's block."""
    sources: tuple[Source, ...] = ()
    """The alternative lookups that are tried, in order, for an item that the witness has not returned."""

    def match(self, call: str) -> re.Match[str] | None:
        return next(filter(None, (_compiled(pattern).fullmatch(call) for pattern in self.calls)), None)


class Submission(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How a `method` that executes a transaction is audited. The call must not be repeated, so its result is audited as
    if `lookup` had returned it. In the lookup, `{digest}` is the base58 digest of the transaction in the request."""

    method: str
    names: tuple[str, ...]
    """The names that the method's first argument, the transaction in base64, may have in a call with named
    arguments."""
    digest_prefix: str
    lookup: Lookup
    unsettled: frozenset[str] = frozenset()
    """The fields of the result that are not audited, because the node cannot know them yet when it executes the
    transaction."""

    def digest_of(self, transaction: bytes) -> bytes:
        return blake2b(self.digest_prefix.encode() + transaction, digest_size=32).digest()


class KindAudits(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    codec: str = ""
    """For an API that does not use JSON, the module that decodes its messages, such as `rebased_grpc.audited`."""
    rules: tuple[Rule, ...] = ()
    fields: dict[str, frozenset[str]] = {}
    block: Lookup | None = None
    """The lookup of a block's hash, which shows whether two nodes are on the same chain."""
    state: StateProof | None = None
    submission: Submission | None = None
    is_case_sensitive: bool = False
    """True if results may have field names that differ only in case. Otherwise such names count as the same field, as
    they do for clients written in Go."""
    identity: Lookup | None = None
    """The lookup of a node's id in its peer-to-peer network."""
    marker: Marker | None = None
    """The methods that identify a node if its public API does not reveal its peer-to-peer id."""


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
