"""Neighbour data types, and address validation and normalisation. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from urllib.parse import urlsplit

from nodegate.errors import BadDocument, Fault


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
"""One neighbour's transaction counters by name (see `COUNTERS`). Counters that the node's software does not provide are
absent."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Neighbour:
    """One neighbour. `uri` identifies it for adding and removing: `tcp://HOST:PORT` for IRI, the peer identity for
    HORNET. `name` is for display. `connected` is None if the software does not report it. `resolved` is False if IRI
    cannot resolve its host name; IRI then reports no port for it, and cannot remove it."""

    uri: str
    name: str
    address: str
    connected: bool | None
    relation: str
    counters: Counters
    resolved: bool = True
    alias: str = ""
    other_addresses: tuple[str, ...] = ()

    @property
    def is_guest(self) -> bool:
        """True for a HORNET peer that no operator has added. The node does not store it, and never reconnects to it."""
        return self.relation not in {"", "known"}

    @property
    def remark(self) -> str:
        """A note to show beside the neighbour's name; empty for an ordinary neighbour."""
        if not self.resolved:
            return "its name does not resolve"
        if self.relation == "autopeered":
            return "not added here: found by autopeering"
        return "not added here: it connected by itself" if self.is_guest else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Addition:
    """The outcome of adding one address to a node's neighbours."""

    uri: str
    listed: Neighbour
    """The neighbour as the node lists it after the addition."""
    is_new: bool
    replaced: Neighbour | None = None
    """The neighbour as it was listed before, if the addition has changed its address."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Removal:
    """The outcome of removing neighbours. `count` is how many were removed. `guests` are the removed neighbours that no
    operator had added; they can connect again by themselves."""

    count: int
    guests: tuple[Neighbour, ...] = ()


UNRESOLVED = "IRI cannot remove a neighbour whose name does not resolve; it stays until the node restarts"

SCHEMES = ("tcp", "udp")
"""The URI schemes of IRI's neighbours. Releases after 1.6 support only tcp."""
_MULTI = re.compile(r"/(?:ip4|ip6|dns|dns4|dns6|dnsaddr)/[^/\s]+/tcp/([0-9]{1,5})/p2p/([A-Za-z0-9]{20,120})")
_WITHOUT_PORT = re.compile(r"(?:tcp|udp)://[\w.-]+")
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


def _validate_listed_iri_uri(text: str) -> str:
    """Validate the `tcp://HOST:PORT` of an IRI neighbour that is to be removed. Raises ValueError, with a special hint
    for an address without a port, which is how IRI lists a name that does not resolve."""
    if _WITHOUT_PORT.fullmatch(text):
        raise ValueError(
            f"{text!r} has no port: write tcp://HOST:PORT. The list shows none if the name does not resolve; "
            "such a neighbour stays until IRI restarts, and can only be removed from a file"
        )
    return validate_iri_uri(text)


def validate_peer_address(text: str) -> str:
    """Validate a multi-address with a peer identity. Raises ValueError."""
    found = _MULTI.fullmatch(text)
    if found is None or not 0 < int(found[1]) < 65536:
        raise ValueError(f"{text!r} is not a peer: write /dns/HOST/tcp/PORT/p2p/IDENTITY (or /ip4/…, /ip6/…)")
    return text


def peer_identity(text: str) -> str:
    """Extract the peer identity from an identity or a multi-address. Raises ValueError."""
    identity = text.rpartition("/")[2]
    if not _IDENTITY.fullmatch(identity):
        raise ValueError(f"{text!r} is not a peer: name its identity, or its whole multi-address")
    return identity


def peer_address(peer: Neighbour) -> str:
    """The multi-address under which HORNET lists a peer, with its identity."""
    return f"{peer.address.partition('/p2p/')[0]}/p2p/{peer.uri}"


def is_move(known: Iterable[str], given: Iterable[str]) -> bool:
    """True if a peer has moved from its `known` addresses to the `given` ones (libp2p multi-addresses). It has not
    moved if the two sets overlap, or if one is all IPv4 and the other all IPv6."""
    old, new = ({each.partition("/p2p/")[0] for each in addresses} for addresses in (known, given))
    families = [{each[:4] for each in addresses} for addresses in (old, new)]
    return old.isdisjoint(new) and families not in ([{"/ip4"}, {"/ip6"}], [{"/ip6"}, {"/ip4"}])


def validate_uris(
    kind: NodeKind, uris: Sequence[str], *, to_add: bool, origin: str = "command line"
) -> tuple[str, ...]:
    """Validate and deduplicate addresses for the node. Raises BadDocument listing all invalid ones."""
    check: Callable[[str], str] = validate_iri_uri if to_add else _validate_listed_iri_uri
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
    """Whether a change of the node's neighbours outlasts a restart, which is true only for HORNET. `app` is the
    software name that the node reports; it identifies HORNET 0.x, which has IRI's API."""
    return kind is NodeKind.HORNET or (app or "").upper().startswith("HORNET")


def normalise_address(text: str) -> str:
    """Normalise an address for comparison; other strings are unchanged."""
    if "/p2p/" in text:
        return text.rpartition("/p2p/")[2]
    if ":" in text:
        return text.lower().removeprefix("tcp://")
    return text
