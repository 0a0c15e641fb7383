"""The checksums by which gateways compare their policies, also across releases. Pure.

A client is forwarded to its home gateway only if both gateways have the same policy. A policy's version is a digest of
the compiled policy, so it changes with nearly every release. A gateway therefore accepts several checksums for its
policy, and sends the one that its peers know. All checksums are entries of the guard's map, so that a change needs no
reload.
"""

from __future__ import annotations

import hashlib
import json
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum, auto
from typing import Any

SENT = "/checksum"
"""The suffix in the map key `POLICY/checksum`, whose value is the checksum that this gateway sends for the policy."""
ACCEPTED = "/accepts/"
"""The middle of the map key `POLICY/accepts/CHECKSUM`, which exists if this gateway accepts that checksum for the
policy."""
_DOCUMENT = "/document"


class Comparison(IntEnum):
    """The basis on which the gateways of a cluster compare their policies. A greater value works with older code."""

    VERSION = auto()
    """Compare the compiled policies. This is used if all gateways run the same code. Different policy documents match
    if they have the same effect."""
    DOCUMENT = auto()
    """Compare the policy documents that the operator wrote. This is used during an upgrade."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyIdentity:
    """The digests that identify a policy across releases, in addition to its version."""

    document: str = ""
    """The digest of the operator's policy document, from `document_digest`."""
    inherited: frozenset[str] = frozenset()
    """The checksums that the previous daemon accepted for the same document. After an upgrade, the other gateways keep
    sending one of them until they notice the new release."""

    def map_entries(self, name: str, current: str, comparison: Comparison) -> dict[str, str]:
        """Return the entries of the guard's map with the checksums that this gateway accepts and sends for the policy
        `name`. They also store this identity, for the next daemon.

        - `current`: the policy's present map entry (`EnforcedPolicy.map_entry`).
        - `comparison`: selects the checksum that is sent.
        """
        version, document = _checksum(current), _checksum(self.document or current)
        entries = {f"{name}{ACCEPTED}{each}": "1" for each in sorted({version, document, *self.inherited})}
        entries[name + SENT] = version if comparison is Comparison.VERSION else document
        if self.document:
            entries[name + _DOCUMENT] = self.document
        return entries


def document_digest(
    kind: str, document: Mapping[str, Any], kind_file: str, keyless_pools: Sequence[str] | None
) -> str:
    """Return a digest of all the operator's inputs to a policy. The result must be the same in every release.

    - `document`: the data of the operator's policy document; empty for the shipped policy.
    - `kind_file`: the digest of the operator's file for this kind; empty if there is none.
    - `keyless_pools`: the pools that need no API key; None if the gateway requires no keys.
    """
    pools = None if keyless_pools is None else sorted(keyless_pools)
    text = json.dumps([{**document, "kind": kind}, kind_file, pools], sort_keys=True, default=str)
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def recalled_identity(stored: Mapping[str, str], name: str, document: str) -> PolicyIdentity:
    """Return the identity of the policy `name`, with the checksums that the same document had before an upgrade.

    - `stored`: the entries of the guard's map, as the previous daemon has left them.
    - `document`: the digest of the present policy document.
    """
    if stored.get(name + _DOCUMENT) != document:
        return PolicyIdentity(document=document)
    prefix = name + ACCEPTED
    inherited = frozenset(key.removeprefix(prefix) for key in stored if key.startswith(prefix))
    return PolicyIdentity(document=document, inherited=inherited)


def _checksum(text: str) -> str:
    """Return the checksum of a policy's map entry or digest. It must be the same in every release. It has 31 bits,
    because HAProxy reads a header as a signed integer."""
    return str(zlib.crc32(text.encode()) // 2)
