"""The `gateways://` registry: gateways track each other and replicate a key-value store, without an external one.

Peers are discovered by DNS. Each gateway long-polls every peer, which responds as soon as a key changes, or after one
second. A peer that responds is alive. A returning peer exchanges missed updates in both directions; conflicts are
last-write-wins. This type of registry gets no new features. Where it cannot guarantee that a change is safe, it
warns."""

from __future__ import annotations

import asyncio
import json
import logging
import secrets
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from math import inf
from typing import Any

import aiohttp

from nodegate.common.addresses import host_port, split_host_port
from nodegate.common.dialing import resolve
from nodegate.common.errors import Malformed, NodegateError, Refused, Unavailable
from nodegate.common.model import Instant, Seconds
from nodegate.common.ports import Clock
from nodegate.core.views.cluster import SCALED_AWAY
from nodegate.gateway.cluster.link import Link, is_cancelled, sync_peer_tasks
from nodegate.gateway.cluster.members import Member, member_of, meta_of
from nodegate.gateway.cluster.membership import KnownGateways
from nodegate.gateway.cluster.standing import Standing, standing_among
from nodegate.nodes.registry.replicated.keys import MAX_CHANGE_BYTES, KeyChange, ReplicatedKeys

log = logging.getLogger("nodegate.cluster")

PATH = "/v1/keys"
LONG_POLL_TIMEOUT = 1.0
"""Seconds that a long poll stays open without changes."""
TIMEOUT = aiohttp.ClientTimeout(total=5.0, connect=1.0)
RETRY_INTERVAL = 0.5
PEER_TIMEOUT = Seconds(3.0)
"""Seconds without a response before a peer is considered dead."""
LOOKUP_INTERVAL = 3.0
"""Seconds between DNS lookups of the peers."""
INITIAL_SYNC_TIMEOUT = 3.0
"""Seconds that startup waits for the peers' changes: a node that was drained meanwhile must not serve again."""
MAX_CHANGES = 5000
"""Maximum changes per response."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Response:
    """Another gateway's response to a replication poll: its identity, and its new changes.

    - `run`: a random id that changes whenever that gateway starts.
    - `cursor`: where the next poll continues.
    - `has_state`: False for a new gateway that still waits for the cluster's state.
    - `outdated`: non-zero if it was offline so long that it may have missed deletions (`ReplicatedKeys.outdated`)."""

    run: str
    member: Member
    cursor: str
    changes: Sequence[KeyChange]
    has_state: bool = True
    outdated: int = 0

    @property
    def is_last(self) -> bool:
        """Whether this response has all of the peer's remaining changes. False if it has reached a size limit, so that
        more may follow."""
        size = sum(len(change.value or b"") for change in self.changes)
        return len(self.changes) < MAX_CHANGES and size < MAX_CHANGE_BYTES


@dataclass(frozen=True, slots=True, kw_only=True)
class _Peer:
    """Another gateway, its address, and the time of its last response. `listed` has the addresses from the configured
    DNS names at which it has responded."""

    member: Member
    endpoint: str
    at: Instant
    listed: frozenset[str]


@dataclass(eq=False)
class Replication:
    """Replicates the registry with the other gateways, and tracks which of them are alive.

    Fields:

    - `seeds`: the `HOST:PORT` names by which the gateways are found. `exchange`: this gateway's listen address.
    - `describe` returns this gateway's metadata, and `health` why it is unhealthy, or "".
    - `has_state` returns whether this gateway has ever had the cluster's state.
    - `on_discard` gets the keys that this gateway drops after a long absence, because the others no longer have
      them."""

    keys: ReplicatedKeys
    link: Link
    seeds: Sequence[str]
    exchange: str
    describe: Callable[[], Member]
    health: Callable[[], str]
    gateways: KnownGateways
    clock: Clock
    has_state: Callable[[], bool] = lambda: True
    on_discard: Callable[[list[str]], None] = lambda keys: None
    _outdated: int = 0
    _is_complete: bool = False
    """Whether the local replica is known to hold the cluster's state. That is so once all keys of a gateway with that
    state have been merged, or an operator has confirmed the replica."""
    _empty: set[str] = field(default_factory=set)
    """The addresses from which the cluster's state cannot be fetched: this gateway's own, and those of other new
    gateways that are waiting for the state themselves."""
    _run: str = field(default_factory=partial(secrets.token_hex, 8))
    _own_endpoint: str = ""
    _responding: set[str] = field(default_factory=set)
    """Addresses whose last poll has succeeded."""
    _listed: dict[str, tuple[str, ...]] = field(default_factory=dict)
    _inbound: dict[str, Instant] = field(default_factory=dict)
    """Addresses of peers that polled this gateway; DNS may not list them yet."""
    _peers: dict[str, _Peer] = field(default_factory=dict)
    _unreachable: dict[str, tuple[Instant, str]] = field(default_factory=dict)
    _same_name: str = ""
    _lookup_error: str = ""
    _wake: asyncio.Event = field(default_factory=asyncio.Event)

    def __post_init__(self) -> None:
        self.link.handlers[PATH] = self._respond

    @property
    def _own_host(self) -> str:
        return self._own_endpoint and split_host_port(self._own_endpoint)[0]

    @property
    def faults(self) -> tuple[str, ...]:
        known = {peer.endpoint for peer in self._peers.values()} | self._duplicates()
        latest = self.clock.now() - 10 * PEER_TIMEOUT
        faults = [
            f"a gateway is unreachable: {why}"
            for endpoint, (since, why) in sorted(self._unreachable.items())
            if endpoint not in known and since < latest
        ]
        return tuple(filter(None, (self._lookup_error, self._same_name, *faults)))

    @property
    def warning(self) -> str | None:
        """A warning that a change made now could be lost; None if all gateways are reachable."""
        known = {endpoint for peer in self._peers.values() for endpoint in (peer.endpoint, *peer.listed)}
        silent = sorted(self._expected() - self._heard()) or sorted(
            (self._unreachable.keys() & self._seed_addresses()) - known - self._duplicates()
        )
        if not silent:
            return None
        return f"other gateways are unreachable ({', '.join(silent)}): a later change on them can overwrite this one"

    @property
    def isolation(self) -> str:
        """Why this gateway may be on the minority side of a partition, or "". In an even split, the half with the
        alphabetically first gateway counts as the majority."""
        expected = self._expected()
        heard = self._heard()
        if (2 * len(heard), min(expected) in heard) > (len(expected), False):
            return ""
        return f"this gateway reaches only {len(heard)} of {len(expected)} gateways, including itself"

    @property
    def standing(self) -> Standing:
        return standing_among(len(self._heard()), len(self._expected()))

    def require_state(self) -> None:
        """Raise Unavailable unless the local replica has the cluster's state, or all gateways are known to be new."""
        unknown = sorted(self._seed_addresses() - self._empty - self._duplicates())
        if not self._is_complete and (unknown or self._lookup_error or not self._listed):
            why = self._lookup_error or f"no copy from {', '.join(unknown)}"
            raise Unavailable(
                f"{why}; if this is the first gateway of a new "
                "cluster, start the others or run `nodegate registry confirm`"
            )

    def confirm(self) -> None:
        """Treat the local replica as the cluster's complete state, without waiting for other gateways."""
        self._is_complete = True

    def jobs(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        return {"gateways": self.follow}

    async def start(self) -> None:
        """Sync with the peers once, before any local decision."""
        with suppress(Unavailable):  # a full disk must not prevent the start
            self._outdated = await self.keys.outdated()
        with suppress(TimeoutError):
            async with (
                asyncio.timeout(INITIAL_SYNC_TIMEOUT),
                aiohttp.ClientSession(timeout=TIMEOUT) as session,
            ):
                await self._look_up()
                await asyncio.gather(*(self._poll(session, endpoint) for endpoint in self._endpoints()))

    async def leave(self) -> None:
        """Do nothing: the peers notice that this gateway stops responding."""

    async def follow(self) -> None:
        looked_up = -LOOKUP_INTERVAL
        loop = asyncio.get_running_loop()
        others: dict[str, asyncio.Task[None]] = {}
        async with aiohttp.ClientSession(timeout=TIMEOUT) as session, asyncio.TaskGroup() as tasks:
            while True:
                if loop.time() - looked_up >= LOOKUP_INTERVAL:
                    await self._look_up()
                    looked_up = loop.time()
                for endpoint in sync_peer_tasks(
                    self._endpoints(), others, tasks, partial(self._poll_forever, session)
                ):
                    self._unreachable.pop(endpoint, None)
                    self._responding.discard(endpoint)
                await self.gateways.update(self._members())
                self._wake.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(RETRY_INTERVAL):
                        await self._wake.wait()

    # Finding the other gateways by DNS, and tracking which are alive

    async def _look_up(self) -> None:
        faults = []
        for endpoint in self.seeds:
            host, port = split_host_port(endpoint)
            try:
                self._listed[endpoint] = tuple(host_port(address, port) for address in await resolve(host))
            except (OSError, UnicodeError) as error:  # keep the previous addresses
                faults.append(f"the name {host} of the gateways does not resolve: {error}")
        self._lookup_error = "; ".join(faults)

    def _seed_addresses(self) -> set[str]:
        return {endpoint for endpoints in self._listed.values() for endpoint in endpoints}

    def _duplicates(self) -> set[str]:
        """The addresses in DNS that need not respond, because they are second addresses of dual-stack gateways.

        A name's gateways count as dual-stack if it has equally many IPv4 and IPv6 addresses, and all addresses of one
        family respond."""
        duplicates: set[str] = set()
        for endpoints in self._listed.values():
            ipv6 = set(filter(_is_ipv6_endpoint, endpoints))
            ipv4 = set(endpoints) - ipv6
            if len(ipv4) == len(ipv6):
                if ipv4 <= self._responding:
                    duplicates |= ipv6
                elif ipv6 <= self._responding:
                    duplicates |= ipv4
        return duplicates

    def _prefers(self, current: str, endpoint: str) -> bool:
        """Whether to keep a gateway's `current` address although it has also responded at `endpoint`.

        Alternating between its IPv4 and IPv6 address would reload HAProxy each time. A working IPv4 address wins,
        because HAProxy's wildcard `*` listens only on IPv4."""
        return current in self._responding and _is_ipv6_endpoint(endpoint) and not _is_ipv6_endpoint(current)

    def _is_scaled_away(self, peer: _Peer) -> bool:
        return bool(peer.listed) and peer.listed.isdisjoint(self._seed_addresses())

    def _heard(self) -> set[str]:
        """The names of the gateways that respond, including this one."""
        now = self.clock.now()
        return {
            self.describe().id,
            *(name for name, peer in self._peers.items() if now - peer.at < PEER_TIMEOUT),
        }

    def _expected(self) -> set[str]:
        """The names of the gateways that should respond. A gateway that has been silent for long still counts while DNS
        lists its address, because it may be running behind a network partition."""
        peers = (name for name, peer in self._peers.items() if not self._is_scaled_away(peer))
        return {*self._heard(), *peers, *(self.gateways.members.keys() - self._peers.keys())}

    def _endpoints(self) -> frozenset[str]:
        """The addresses to poll for changes: all that DNS lists, plus those of live gateways that DNS does not list."""
        now = self.clock.now()
        self._inbound = {
            endpoint: at for endpoint, at in self._inbound.items() if now - at < 10 * PEER_TIMEOUT
        }
        living = (peer.endpoint for peer in self._peers.values() if now - peer.at < PEER_TIMEOUT)
        return frozenset({*living, *self._inbound, *self._seed_addresses()})

    def _members(self) -> list[Member]:
        """This gateway, and the others that have responded within `forget_after`."""
        now = self.clock.now()
        me = self.describe()
        why = self.health()
        found = [replace(me, address=me.address or self._own_host, alive=not why, why=why)]
        for name, peer in list(self._peers.items()):
            if now - peer.at < PEER_TIMEOUT:
                found.append(peer.member)
            elif now - peer.at < self.gateways.forget_after:
                text = self._unreachable.get(peer.endpoint, (now, "no response"))[1]
                if self._is_scaled_away(peer):
                    text = SCALED_AWAY
                found.append(replace(peer.member, alive=False, why=text))
            elif peer.listed.isdisjoint(self._seed_addresses()) and name not in self.gateways.members:
                del self._peers[name]
        return found

    # Polling the other gateways for changes, and answering their polls

    async def _poll_forever(self, session: aiohttp.ClientSession, endpoint: str) -> None:
        cursor = ""
        while not is_cancelled():
            response = await self._poll(session, endpoint, cursor)
            if response is None:
                await asyncio.sleep(RETRY_INTERVAL)
                continue
            cursor = response.cursor
            if response.run == self._run:  # this gateway itself
                await asyncio.sleep(LOOKUP_INTERVAL)

    async def _poll(
        self, session: aiohttp.ClientSession, endpoint: str, cursor: str = ""
    ) -> _Response | None:
        """Poll a peer and merge all its new changes; None on failure."""
        try:
            response = await self._pull(session, endpoint, cursor)
        except NodegateError as error:
            since, _ = self._unreachable.get(endpoint, (self.clock.now(), ""))
            if isinstance(error, Refused | Malformed) and endpoint not in self._unreachable:
                log.warning("cannot replicate from gateway %s: %s", endpoint, error)
            self._unreachable[endpoint] = since, str(error)
            self._empty.discard(endpoint)
            self._responding.discard(endpoint)
            return None
        self._responding.add(endpoint)
        if response.run == self._run:
            if not self._prefers(self._own_endpoint, endpoint):
                self._own_endpoint = endpoint
            self._empty.add(endpoint)
            return response
        if response.has_state:
            self._empty.discard(endpoint)
        else:
            self._empty.add(endpoint)
        member = response.member
        if member.id == self.describe().id:
            self._same_name = f"two gateways are named {member.id}: give each its own cluster.name"
            return response
        known = self._peers.get(member.id)
        if known is None:
            self._wake.set()
        before = known.listed if known else frozenset()
        listed = (before | {endpoint}) & self._seed_addresses() or before
        if known and self._prefers(known.endpoint, endpoint):
            member, endpoint = known.member, known.endpoint
        self._peers[member.id] = _Peer(member=member, endpoint=endpoint, at=self.clock.now(), listed=listed)
        return response

    async def _pull(self, session: aiohttp.ClientSession, endpoint: str, cursor: str) -> _Response:
        """Merge the peer's changes after `cursor`, and return its last response. Raises NodegateError."""
        is_whole = not cursor
        has_state = True
        keys = set[str]()
        while (response := await self._request(session, endpoint, cursor)).run != self._run:
            if response.outdated and response.outdated < (self._outdated or inf) and self.has_state():
                # Do not merge from a peer that has been offline for too long: it could bring back deleted keys. That
                # peer drops such keys when it polls this gateway.
                await asyncio.sleep(RETRY_INTERVAL)
                return replace(response, cursor="")
            await self.keys.merge(response.changes)
            keys.update(change.key for change in response.changes if change.value is not None)
            cursor = response.cursor
            has_state = has_state and response.has_state
            if response.is_last:
                self._is_complete |= response.has_state
                if self._outdated and has_state and response.outdated != self._outdated:
                    if not is_whole:
                        return replace(response, cursor="")
                    await self._compare(response.outdated, keys)
                break
        return response

    async def _request(self, session: aiohttp.ClientSession, endpoint: str, cursor: str) -> _Response:
        own = self.describe().address or self._own_host
        at = host_port(own, split_host_port(self.exchange)[1]) if own else ""
        raw, _ = await self.link.request(session, endpoint, f"{PATH}?after={cursor}&at={at}")
        response = parse_response(raw, endpoint)
        self._unreachable.pop(endpoint, None)
        return response

    async def _compare(self, outdated: int, keys: set[str]) -> None:
        """Drop the keys that a peer lacks, if this replica may have missed deletions and the peer's is more recent.

        `keys` are all of the peer's keys. `outdated` is 0 if the peer is current, or else the newest version that it
        had before its own long absence."""
        if outdated == 0 or outdated > self._outdated:
            self.on_discard(await self.keys.discard(keep=keys, outdated=outdated))
            self._outdated = outdated

    async def _respond(self, query: Mapping[str, str]) -> tuple[bytes, str]:
        run, _, number = query.get("after", "").partition(":")
        after = int(number) if run == self._run and number.isdecimal() else 0
        if (at := query.get("at", "")) and at not in self._inbound:
            self._wake.set()
        if at:
            self._inbound[at] = self.clock.now()
        if after:
            with suppress(TimeoutError):
                async with asyncio.timeout(LONG_POLL_TIMEOUT):
                    await self.keys.changed("", after)
        # Read `has_state` and `outdated` before the changes. Otherwise the response could claim to be complete or
        # current while its changes are not.
        has_state = self.has_state()
        outdated = self._outdated
        changes, latest = await self.keys.changes(after, MAX_CHANGES)
        return response_json(
            _Response(
                run=self._run,
                cursor=f"{self._run}:{latest}",
                changes=changes,
                has_state=has_state,
                outdated=outdated,
                member=replace(self.describe(), why=self.health()),
            )
        ), ""


def _is_ipv6_endpoint(endpoint: str) -> bool:
    return endpoint.startswith("[")


# The JSON below is exchanged between gateways of different releases, so its field names must not change.


def response_json(response: _Response) -> bytes:
    member = response.member
    document: dict[str, Any] = {
        "run": response.run,
        "cursor": response.cursor,
        "port": member.port,
        "why": member.why,
        "gateway": meta_of(member),
        "address": member.address,
        "has_state": response.has_state,
        "outdated": response.outdated,
        "seen": {one.key: one.seen for one in response.changes if one.seen},
        "changes": [
            [one.key, one.version, None if one.value is None else b64encode(one.value).decode()]
            for one in response.changes
        ],
    }
    return json.dumps(document, separators=(",", ":")).encode()


def parse_response(raw: bytes, endpoint: str) -> _Response:
    """Parse the JSON response of the gateway at `endpoint` to a replication poll. Raises Malformed."""
    try:
        data = json.loads(raw)
        seen = data.get("seen", {})
        return _Response(
            has_state=bool(data.get("has_state", True)),
            outdated=int(data.get("outdated", 0)),
            run=str(data["run"]),
            cursor=str(data["cursor"]),
            member=member_of(
                data["gateway"],
                address=data["address"] or split_host_port(endpoint)[0],
                port=int(data["port"]),
                why=str(data["why"]),
            ),
            changes=tuple(
                KeyChange(
                    str(key),
                    None if value is None else b64decode(value),
                    int(version),
                    tuple(map(int, seen.get(key, ()))),
                )
                for key, version, value in data["changes"]
            ),
        )
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise Malformed(f"{endpoint}: malformed response: {error!r}") from error
