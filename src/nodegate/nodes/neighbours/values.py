"""Neighbour data types, and address validation and normalisation. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from urllib.parse import urlsplit

from nodegate.common.errors import BadDocument, Fault


class NodeKind(StrEnum):
    """The node's software; each has its own API."""

    IRI = "iri"
    HORNET = "hornet"


COUNTERS = ("all", "new", "invalid", "stale", "known", "sent", "requested", "dropped")
"""Transactions (HORNET: messages or blocks) since the neighbour connected.

`all`: received from the neighbour; `new`: not seen before; `invalid`: rejected; `stale`: older than the node's
snapshot; `known`: duplicates; `sent`: sent to it; `requested`: requested by it; `dropped`: discarded packets to it.
"""
Counters = Mapping[str, int]
"""The COUNTERS that the node's software provides."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Neighbour:
    """One neighbour. `uri` identifies it for adding and removing: `tcp://HOST:PORT` for IRI, the peer identity for
    HORNET. `name` is for display. `connected` is None if the software does not report it. Unless its name is
    `resolved`, IRI reports no port for it, and cannot remove it."""

    uri: str
    name: str
    address: str
    connected: bool | None
    relation: str
    counters: Counters
    resolved: bool = True
    alias: str = ""


SCHEMES = ("tcp", "udp")
"""IRI up to 1.6 knows both, later ones only tcp."""
_MULTI = re.compile(r"/(?:ip4|ip6|dns|dns4|dns6|dnsaddr)/[^/\s]+/tcp/([0-9]{1,5})/p2p/([A-Za-z0-9]{20,120})")
_IDENTITY = re.compile(r"[A-Za-z0-9]{20,120}")


def validate_iri_uri(text: str) -> str:
    """Validate `tcp://HOST:PORT`. Raises ValueError."""
    example = "write tcp://HOST:PORT, such as tcp://node.example.net:15600"
    try:
        parts = urlsplit(text)
        port = parts.port
        host = parts.hostname
    except ValueError as error:
        raise ValueError(f"{text!r} is not a neighbour: {error}; {example}") from error
    if parts.scheme not in SCHEMES or not host or not port or parts.path or parts.query or parts.username:
        raise ValueError(f"{text!r} is not a neighbour: {example}")
    if any(not char.isprintable() or char in " ,;\"'\\$`" for char in text):
        raise ValueError(f"{text!r} has characters that no address has; {example}")
    return text


def validate_peer_address(text: str) -> str:
    """Validate a multi-address with a peer identity. Raises ValueError."""
    found = _MULTI.fullmatch(text)
    if found is None or not 0 < int(found[1]) < 65536:
        raise ValueError(f"{text!r} is not a peer: write /dns/HOST/tcp/PORT/p2p/IDENTITY (or /ip4/…, /ip6/…)")
    return text


def peer_identity(text: str) -> str:
    """Extract the peer identity from an identity or a multi-address. Raises ValueError."""
    identity = text
    if "/" in text:
        identity = text.rpartition("/")[2]
    if not _IDENTITY.fullmatch(identity):
        raise ValueError(f"{text!r} is not a peer: name its identity, or its whole multi-address")
    return identity


def validate_uris(
    kind: NodeKind, uris: Sequence[str], *, to_add: bool, origin: str = "command line"
) -> tuple[str, ...]:
    """Validate and deduplicate addresses for the node. Raises BadDocument listing all invalid ones."""
    check: Callable[[str], str] = validate_iri_uri
    if kind is NodeKind.HORNET:
        check = validate_peer_address if to_add else peer_identity
    good = []
    faults = []
    for uri in uris:
        try:
            good.append(check(uri))
        except ValueError as error:
            faults.append(Fault(file=origin, line=None, key="", message=str(error)))
    if faults:
        raise BadDocument(faults)
    return tuple(dict.fromkeys(good))


def validate_token(text: str) -> str:
    """Validate a token for HORNET's API, and return it without surrounding white space. Raises ValueError."""
    token = text.strip()
    if not token or not (token.isascii() and token.isprintable()) or " " in token:
        raise ValueError("a token is one word of printable ASCII characters")
    return token


def survives_restart(kind: NodeKind, app: str | None) -> bool:
    """Whether the software stores a change of its neighbours. HORNET does, also version 0.x, which has IRI's API."""
    return kind is NodeKind.HORNET or (app or "").upper().startswith("HORNET")


def normalise_address(text: str) -> str:
    """Normalise an address for comparison; other strings are unchanged."""
    if "/p2p/" in text:
        return text.rpartition("/p2p/")[2]
    if ":" in text:
        return text.lower().removeprefix("tcp://")
    return text
