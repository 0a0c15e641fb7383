"""API clients for IRI and HORNET that list, add and remove neighbours."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import quote, urlsplit

from nodegate.base.net.addresses import bracketed, host_port
from nodegate.base.net.dialing import resolve
from nodegate.errors import Malformed, NodegateError, NotFound, Refused
from nodegate.nodes.neighbours.api import DIRECT, TIMEOUT, Access, Api
from nodegate.nodes.neighbours.values import (
    UNRESOLVED,
    Addition,
    Counters,
    Neighbour,
    NodeKind,
    Removal,
    is_move,
    peer_address,
    peer_identity,
)

VERIFY_ATTEMPTS = 10
VERIFY_INTERVAL = 0.2
"""Seconds between the reads (at most `VERIFY_ATTEMPTS`) that verify a change of a node's neighbour list. One read is
not enough, because nodes disconnect a neighbour asynchronously."""


class NotApplied(Refused):
    """The node has accepted a request, but its list of neighbours does not show the change."""


class Node(Api, ABC):
    """A client for a node's neighbours."""

    why_not_added = why_not_removed = "see its log"

    @abstractmethod
    async def neighbours(self) -> tuple[Neighbour, ...]:
        """List the current neighbours."""

    async def add(self, uris: Sequence[str], alias: str = "") -> list[Addition]:
        """Add the neighbours at `uris` to the node. A HORNET peer that the node has under another address gets the new
        one. Only HORNET supports an `alias`. Raises NotApplied if the node does not list the neighbours afterwards."""
        before = await self._configured(uris)
        moved = await _moved(before)
        for uri, old in moved.items():
            await self._move(old, uri, alias or old.alias)
        if new := [uri for uri in uris if uri not in before]:
            await self._add(new, alias)
        after = await self._await_list(uris, present=True) if new or moved else before
        if missing := [uri for uri in uris if uri not in after]:
            message = f"{self.url} did not add {', '.join(missing)}: {self.why_not_added}"
            if len(missing) < len(new):
                message += f"; it added the other {len(new) - len(missing)}"
            raise NotApplied(message)
        return [
            Addition(uri=uri, listed=after[uri], is_new=uri in new or uri in moved, replaced=moved.get(uri))
            for uri in uris
        ]

    async def remove(self, uris: Sequence[str]) -> Removal:
        """Remove neighbours. Also raises NotApplied."""
        removal = await self._remove(uris)
        if left := await self._await_list(uris, present=False):
            raise NotApplied(f"{self.url} still lists {', '.join(left)}: {self.why_not_removed}")
        return removal

    async def _move(self, old: Neighbour, uri: str, alias: str) -> None:
        """Change a peer's address by removing it and adding it again, because HORNET never replaces a stored
        address."""
        await self.remove([old.uri])
        try:
            await self.add([uri], alias)
        except NodegateError as error:
            try:
                await self.add([peer_address(old)], old.alias)
            except NodegateError:
                raise type(error)(f"{error}. The peer is removed; it was {peer_address(old)}") from error
            raise

    async def _await_list(self, uris: Sequence[str], *, present: bool) -> dict[str, Neighbour]:
        """Poll the node's neighbour list until it has all `uris` (if `present`) or none of them, for a limited number
        of attempts. Return the neighbours among `uris` that it had at the last poll."""
        for attempt in range(VERIFY_ATTEMPTS):
            await asyncio.sleep(VERIFY_INTERVAL if attempt else 0)
            configured = await self._configured(uris)
            if all((uri in configured) == present for uri in uris):
                break
        return configured

    async def _configured(self, uris: Sequence[str]) -> dict[str, Neighbour]:
        """The neighbours among `uris` that an operator has added to the node, by URI."""
        return {uri: one for uri, one in (await self._find(uris)).items() if not one.is_guest}

    @abstractmethod
    async def _find(self, uris: Sequence[str]) -> dict[str, Neighbour]:
        """Look up `uris` in the node's neighbour list; return the neighbours that are found, keyed by the given URI."""

    @abstractmethod
    async def _add(self, uris: Sequence[str], alias: str) -> None: ...

    @abstractmethod
    async def _remove(self, uris: Sequence[str]) -> Removal: ...


async def _moved(listed: Mapping[str, Neighbour]) -> dict[str, Neighbour]:
    """Return the HORNET peers that are being added again under a different address, keyed by the new URI.

    `listed` maps each URI to be added to the node's existing peer with the same identity. If several URIs name one
    peer, the first is used.
    """
    moved = {}
    for peer in {one.uri: one for one in listed.values() if one.relation == "known"}.values():
        given = [uri for uri, one in listed.items() if one.uri == peer.uri]
        known = (peer.address, *peer.other_addresses)
        # A peer that was added by host name may be listed by IP address, which is no change of address.
        if is_move(known, given) and set(known).isdisjoint(await _by_ip_address(given)):
            moved[given[0]] = peer
    return moved


async def _by_ip_address(uris: Sequence[str]) -> set[str]:
    """Convert libp2p multi-addresses such as `/dns/HOST/tcp/PORT/p2p/ID` to the form `/ip4/ADDRESS/tcp/PORT` (or
    `/ip6/…`), by resolving their hosts."""
    found = set()
    for uri in uris:
        _, _, host, _, port, *_ = uri.split("/")
        with suppress(OSError, UnicodeError):
            found |= {f"/ip{6 if ':' in each else 4}/{each}/tcp/{port}" for each in await resolve(host)}
    return found


_IRI_COUNTERS = {
    "all": ("numberOfAllTransactions",),
    "new": ("numberOfNewTransactions",),
    "invalid": ("numberOfInvalidTransactions",),
    "stale": ("numberOfStaleTransactions",),
    "known": ("numberOfKnownTransactions",),
    "sent": ("numberOfSentTransactions",),
    "requested": ("numberOfRandomTransactionRequests", "numberOfReceivedTransactionReq"),
    "dropped": ("numberOfDroppedSentPackets",),
}
"""For each neighbour counter, its field name in IRI's `getNeighbors` response. A second name is the one that HORNET 0.x
uses instead."""
_HORNET_COUNTERS = {
    "all": ("receivedMessages", "receivedBlocks"),
    "new": ("newMessages", "newBlocks"),
    "known": ("knownMessages", "knownBlocks"),
    "sent": ("sentMessages", "sentBlocks"),
    "requested": ("receivedMessageRequests", "receivedBlockRequests"),
    "dropped": ("droppedPackets",),
}
"""For each neighbour counter, its field name in the peer metrics of HORNET 1, and then in those of HORNET 2."""


def node(
    kind: NodeKind, url: str, *, jwt: str | None = None, timeout: float = TIMEOUT, access: Access = DIRECT
) -> Node:
    if kind is NodeKind.IRI:
        return Iri(url, timeout=timeout, access=access)
    return Hornet(url, jwt=jwt, timeout=timeout, access=access)


class Iri(Node):
    """The neighbour client for IRI and HORNET 0.x, which use API commands."""

    refusal = (
        "getNeighbors, addNeighbors and removeNeighbors are allowed only for trusted hosts, and a gateway passes them to "
        "nobody. Run this on the node's own machine against its own port, or name this machine in "
        "REMOTE_TRUSTED_API_HOSTS (REMOTE_LIMIT_API lists what is limited)"
    )
    why_not_added = (
        "IRI takes at most MAX_NEIGHBORS (default 5), and since 1.7 only tcp://; its log has the reason"
    )
    why_not_removed = UNRESOLVED

    def __init__(self, url: str, *, timeout: float = TIMEOUT, access: Access = DIRECT) -> None:
        super().__init__(url, headers={"X-IOTA-API-Version": "1"}, timeout=timeout, access=access)

    async def neighbours(self) -> tuple[Neighbour, ...]:
        found = (await self._command("getNeighbors")).get("neighbors")
        if not isinstance(found, list):
            message = "returned no list of neighbors for getNeighbors; is it an IRI node?"
            raise Malformed(f"{self.url} {message}")
        return tuple(self._neighbour(one) for one in found)

    async def _find(self, uris: Sequence[str]) -> dict[str, Neighbour]:
        neighbours = await self.neighbours()
        listed = {f"{urlsplit(one.uri).scheme}://{one.address}": one for one in neighbours}
        listed |= {one.uri.lower(): one for one in neighbours}
        found = {}
        for uri in uris:
            spellings = {uri.lower()} if uri.lower() in listed else await _iri_aliases(uri)
            if matches := sorted(spellings & listed.keys()):
                found[uri] = listed[matches[0]]
        return found

    async def _add(self, uris: Sequence[str], alias: str) -> None:
        # Check that the response has the count `addedNeighbors`, but ignore its value: it includes neighbours that the
        # node already had.
        self._count(await self._command("addNeighbors", uris=list(uris)), "addedNeighbors")

    async def _remove(self, uris: Sequence[str]) -> Removal:
        document = await self._command("removeNeighbors", uris=list(uris))
        return Removal(count=self._count(document, "removedNeighbors"))

    async def _command(self, command: str, **parameters: object) -> dict[str, Any]:
        document = await self._request("POST", "/", {"command": command, **parameters})
        if not isinstance(document, dict):
            raise Malformed(f"{self.url} did not return a valid response to {command}")
        return document

    def _count(self, document: dict[str, Any], key: str) -> int:
        value = document.get(key)
        if not isinstance(value, int) or isinstance(value, bool):
            raise Malformed(f"{self.url} does not say {key}")
        return value

    def _neighbour(self, found: Any) -> Neighbour:
        if not isinstance(found, dict) or not (_text(found, "address") or _text(found, "domain")):
            raise Malformed(f"{self.url} lists a neighbour without an address")
        address = _text(found, "address")
        domain = _text(found, "domain")
        connected = found.get("connected")
        _, colon, port = address.rpartition(":")
        if domain and colon:
            name = f"{bracketed(domain)}:{port}"
        else:
            name = address or domain
        return Neighbour(
            uri=f"{_text(found, 'connectionType') or 'tcp'}://{name}",
            name=name,
            address=address,
            connected=connected if isinstance(connected, bool) else None,
            relation="",
            counters=_counters(found, _IRI_COUNTERS),
            resolved=bool(address),
        )


async def _iri_aliases(uri: str) -> set[str]:
    """Other spellings under which IRI may list the neighbour `uri`: with one of its host's IP addresses, or, if IRI
    cannot resolve the host, with the host name and no port."""
    parts = urlsplit(uri)
    aliases = {parts.hostname or ""}
    with suppress(OSError, UnicodeError):
        aliases |= {host_port(address, parts.port or 0) for address in await resolve(parts.hostname or "")}
    return {f"{parts.scheme}://{alias}" for alias in aliases}


class Hornet(Node):
    """The neighbour client for the REST API of HORNET 1 (`/api/v1`) and HORNET 2 (`/api/core/v2`)."""

    refusal = "the peers API is protected. Give its token with --jwt-file or in NODEGATE_JWT (`hornet tool jwt-api` makes one)"

    def __init__(
        self, url: str, *, jwt: str | None = None, timeout: float = TIMEOUT, access: Access = DIRECT
    ) -> None:
        headers = {"Accept": "application/json"}
        if jwt:
            headers["Authorization"] = f"Bearer {jwt}"
        super().__init__(url, headers=headers, timeout=timeout, access=access)
        self._path = ""

    async def neighbours(self) -> tuple[Neighbour, ...]:
        path = self._path or "/api/v1/peers"
        try:
            document = await self._request("GET", path)
        except NotFound:
            if self._path:
                raise
            path = "/api/core/v2/peers"
            document = await self._request("GET", path)
        # HORNET 1 wraps its responses in an envelope, HORNET 2 does not.
        if isinstance(document, dict):
            found = document.get("data")
        else:
            found = document
        if not isinstance(found, list):
            raise Malformed(f"{self.url} returned no list of peers; is it HORNET's API?")
        neighbours = tuple(self._neighbour(one) for one in found)
        self._path = path
        return neighbours

    async def _find(self, uris: Sequence[str]) -> dict[str, Neighbour]:
        listed = {one.uri: one for one in await self.neighbours()}
        return {uri: listed[peer_identity(uri)] for uri in uris if peer_identity(uri) in listed}

    async def _add(self, uris: Sequence[str], alias: str) -> None:
        for uri in uris:
            peer = {"multiAddress": uri}
            if alias:
                peer["alias"] = alias
            await self._request("POST", self._path, peer)

    async def _remove(self, uris: Sequence[str]) -> Removal:
        present = (await self._find(uris)).values()
        for peer in present:
            await self._request("DELETE", f"{self._path}/{quote(peer.uri, safe='')}")
        return Removal(count=len(present), guests=tuple(peer for peer in present if peer.is_guest))

    def _neighbour(self, found: Any) -> Neighbour:
        if not isinstance(found, dict) or not (identity := _text(found, "id")):
            raise Malformed(f"{self.url} lists a peer without an identity")
        gossip = found.get("gossip")
        metrics = gossip.get("metrics") if isinstance(gossip, dict) else None
        listed = found.get("multiAddresses")
        address, *others = map(str, listed) if isinstance(listed, list) and listed else ("",)
        return Neighbour(
            uri=identity,
            name=str(found.get("alias") or f"{identity[:8]}…{identity[-6:]}"),
            alias=_text(found, "alias"),
            address=address,
            other_addresses=tuple(others),
            connected=found.get("connected") is True,
            relation=str(found.get("relation", "")),
            counters=_counters(metrics if isinstance(metrics, dict) else {}, _HORNET_COUNTERS),
        )


def _text(found: dict[str, Any], key: str) -> str:
    """A string field; empty if it is missing or has another type."""
    value = found.get(key)
    if not isinstance(value, str):
        return ""
    return value


def _counters(found: Mapping[str, Any], names: Mapping[str, Sequence[str]]) -> Counters:
    """Read each counter from the first of its field names that is present. Invalid values are ignored."""
    numbers = {name: value for name, value in found.items() if type(value) is int and value >= 0}
    return {key: numbers[one] for key, known in names.items() for one in reversed(known) if one in numbers}
