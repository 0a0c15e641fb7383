"""The table `audits` of a kind's `facts.toml`, which lists the calls to third parties' nodes that can be audited.

An audit repeats a call on another node, the witness, and compares the items in the results, such as receipts or logs.

A difference suspends a volunteer. So list only arguments that all node software reads alike, and only fields that the
chain determines. `eth_call` and traces are absent: a client can make their results depend on a node's gas cap.
"""

from __future__ import annotations

import re
from functools import cache
from hashlib import blake2b
from importlib import import_module
from types import ModuleType
from typing import Any

from msgspec import Struct

from nodegate.base.chains import facts_of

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
    """Another way to verify an audited item on a second node, such as finding a receipt's transaction in its block.

    - `params`: `{PATH}` stands for a field of the item, `{PATH:number}` for that field as a number, and `{params.N}`
      for an argument of the client's call.
    - `field`: the list in the lookup's result that must contain the item. If empty, the whole result is the item.
    - `member`: if set, that list must contain only this field of the item, such as its hash.
    - `shape`: for a result that is structured differently, the path at which it has each field of the item.
    - `by_height`: the lookup names the item's block by number, so it is used only if that block is final.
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
    """The requests that test whether a node still has the state of the block that a client's call names.

    The `accounts` requests look for an account that had funds at that block, and `balance` then reads its balance
    there. In their parameters, `{block}` stands for the call's last argument, and `{account}` for the account found.
    """

    accounts: tuple[Lookup, ...]
    balance: Lookup


class Rule(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Describes how to audit a group of calls: which parts of their results to compare between two nodes. If several
    rules match a call and compare the same `fields`, only the first applies."""

    calls: tuple[str, ...]
    """Regular expressions for the calls that the rule covers. They match a REST path, or a method and its arguments as
    compact JSON with sorted keys.

    A group named `height` captures a block number. Once that block is final, two nodes' results must be equal even if
    they name different block hashes. A group named `anchor` captures a block hash. The result is then attributed to
    that block, whichever hash the node has returned.
    """
    items: str | None = None
    """The path of a list whose items are checked one by one. By default, the result is the only item."""
    is_set: bool = False
    """True if the items of a result, such as logs, come in no particular order. Two nodes' items are then paired by
    their ids, not by position."""
    subject: str = ""
    """The path of the field that identifies an item, such as a receipt's `transactionHash`. Unless the result is an
    unordered set, that field holds the id that the client has asked for."""
    anchor: tuple[str, ...] = ()
    """The paths of the fields that identify one immutable version of an item, such as its block's hash. Empty if the
    call's arguments or the item's id alone determine its content."""
    height: str = ""
    """The path of the field that has an item's block number."""
    fields: str = ""
    """The name of the set of fields that an audit compares, at any depth of an item. The sets are defined in
    `KindAudits.fields`."""
    absent: dict[str, tuple[str, ...]] = {}
    """The values that mean "not found", by their path in the item."""
    reads_state: bool = False
    may_be_shifted: bool = False
    """True if the result is a page of a list of blocks. A pruned IOTA node may fill the last page with other blocks'
    contents, so a mismatch there does not prove a lie."""
    may_be_pending: bool = False
    """True if an item without a block may be pending, and so known to only one node."""
    may_be_unknown: bool = False
    """True if any item may be known to only one node, because the client can request an orphaned or pending block."""
    outlives_blocks: bool = False
    """True if a node may still return an item, such as a receipt, after it has pruned the block that contains it."""
    sources: tuple[Source, ...] = ()
    """Other ways to verify an item, which are tried in order if the second node has not returned it for the repeated
    call."""

    def match(self, call: str) -> re.Match[str] | None:
        return next(filter(None, (_compiled(pattern).fullmatch(call) for pattern in self.calls)), None)


class Submission(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Describes how to audit a `method` that executes a transaction, and so must not be repeated on another node.

    Its result is compared with what the other node returns for the read-only call `lookup`. There, `{digest}` stands
    for the transaction's base58 digest.
    """

    method: str
    names: tuple[str, ...]
    """The names that the method's first argument, the transaction in base64, may have in a call with named
    arguments."""
    digest_prefix: str
    lookup: Lookup
    unsettled: frozenset[str] = frozenset()
    """The fields of an execution's result that are not audited, because the node cannot know them yet when it
    responds."""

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
    """The methods that create and delete a temporary object on a node. They reveal whether two addresses lead to the
    same node, for kinds whose public API has no peer-to-peer id."""


@cache
def names_of(kind: str) -> frozenset[str]:
    """All fields that audits read in this kind's results."""
    audits = audits_of(kind)
    paths = (
        path for rule in audits.rules for path in (rule.items or "", rule.subject, rule.height, *rule.anchor)
    )
    return frozenset(name for path in paths for name in path.split(".")).union(*audits.fields.values())


@cache
def audits_of(kind: str) -> KindAudits:
    return facts_of(kind, "audits", KindAudits, KindAudits())


def codec_of(kind: str) -> ModuleType | None:
    name = audits_of(kind).codec
    return import_module(f"nodegate.chains.{name}") if name else None


@cache
def _compiled(pattern: str) -> re.Pattern[str]:
    for name, expansion in _ABBREVIATIONS.items():
        pattern = pattern.replace(name, expansion)
    return re.compile(pattern, re.ASCII)
