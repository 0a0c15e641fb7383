"""The checksums by which gateways compare their policies, also across releases. Pure.

A client is forwarded to its home gateway only under the same policy. A policy's version digests the compiled policy, so
it changes with nearly every release. A gateway therefore accepts several checksums for its policy, and sends the one
that its peers know. All of them are entries of the guard's map, so that a change needs no reload.
"""

from __future__ import annotations

import hashlib
import json
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any

SENT = "/checksum"
"""The suffix, after a policy's name, of the map key for the checksum that this gateway sends."""
ACCEPTED = "/accepts/"
"""The infix between a policy's name and a checksum, in a map key that exists if this gateway accepts the checksum."""
_DOCUMENT = "/document"
_EARLIER = "/earlier"


class Comparison(Enum):
    """The basis on which the gateways of a cluster compare their policies."""

    VERSION = auto()
    """The compiled policies, if all gateways run the same code. Different documents with the same effect match too."""
    DOCUMENT = auto()
    """The operator's documents, during an upgrade."""
    EARLIER_VERSION = auto()
    """The compiled policies of the release from which this gateway was upgraded. Releases up to 0.8.0 can compare
    nothing else."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyIdentity:
    """The digests that identify a policy across releases, in addition to its version."""

    document: str = ""
    """The digest of the operator's document, from `document_digest`."""
    earlier: str = ""
    """The map entry (`VERSION COUNT`) that this gateway's previous release had for the same document; empty if unknown."""

    @property
    def earlier_version(self) -> str:
        return self.earlier.partition(" ")[0]

    def map_entries(self, name: str, current: str, comparison: Comparison) -> dict[str, str]:
        """Return the map entries for the policy `name`, whose own entry is `current`."""
        digests = {
            Comparison.VERSION: current,
            Comparison.DOCUMENT: self.document or current,
            Comparison.EARLIER_VERSION: self.earlier or current,
        }
        entries = {f"{name}{ACCEPTED}{_checksum(text)}": "1" for text in digests.values()}
        entries[name + SENT] = str(_checksum(digests[comparison]))
        stored = {name + _DOCUMENT: self.document, name + _EARLIER: self.earlier}
        return entries | {key: text for key, text in stored.items() if text}


def document_digest(
    kind: str, document: Mapping[str, Any], kind_file: str, keyless_pools: Sequence[str] | None
) -> str:
    """Digest all that an operator has decided about a policy. The result must be the same in every release.

    - `document`: the data of the operator's policy document; empty for the shipped policy.
    - `kind_file`: the digest of the operator's file for this kind; empty if there is none.
    - `keyless_pools`: the pools that need no API key; None if the gateway requires none.
    """
    pools = None if keyless_pools is None else sorted(keyless_pools)
    text = json.dumps([{**document, "kind": kind}, kind_file, pools], sort_keys=True, default=str)
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def recalled_identity(
    stored: Mapping[str, str], name: str, current: str, document: str, *, is_edited: bool
) -> PolicyIdentity:
    """Return a policy's identity, with the version that the same document had before an upgrade.

    - `stored`: the entries of the guard's map, as the previous daemon has left it.
    - `current`: the policy's own map entry now.
    - `is_edited`: whether the operator may have changed the policy since. It decides for releases up to 0.8.0, whose maps do
      not identify the document.
    """
    is_same = stored[name + _DOCUMENT] == document if name + _DOCUMENT in stored else not is_edited
    if not is_same:
        return PolicyIdentity(document=document)
    previous = stored.get(name, "")
    earlier = stored.get(name + _EARLIER, "") if previous == current else previous
    return PolicyIdentity(document=document, earlier=earlier)


def _checksum(text: str) -> int:
    """Return the checksum of a policy's map entry or digest. It must match what releases up to 0.8.0 compute. It has 31
    bits, because HAProxy reads a header as a signed integer."""
    return zlib.crc32(text.encode()) // 2
