"""Membership and key replication without Consul.

Peers are discovered by DNS. Each gateway long-polls every peer, which responds as soon as a key changes, or after one
second. A peer that responds is alive. A returning peer exchanges missed updates in both directions; conflicts are
last-write-wins."""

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
from typing import Any

import aiohttp

from nodegate.common.addresses import host_port, split_host_port
from nodegate.common.errors import Malformed, NodegateError, Refused
from nodegate.common.model import Instant, Seconds
from nodegate.common.ports import Clock
from nodegate.gateway.cluster.link import Link, sync_peer_tasks
from nodegate.gateway.cluster.members import Member, member_of, meta_of
from nodegate.gateway.cluster.membership import KnownGateways
from nodegate.nodes.probe.addresses import resolve
from nodegate.nodes.registry.replicated.keys import KeyChange, ReplicatedKeys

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
    """A peer's identity and new changes. `run` changes at each start; the next poll continues at `cursor`."""

    run: str
    member: Member
    cursor: str
    changes: Sequence[KeyChange]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Peer:
    """A peer, its address, and the time of its last response."""

    member: Member
    endpoint: str
    at: Instant


@dataclass(eq=False)
class Replication:
    """Replication with the peers at `seeds`; this gateway listens on `exchange`. `describe` returns its metadata;
    `health` returns why it is unhealthy, or ""."""

    keys: ReplicatedKeys
    link: Link
    seeds: Sequence[str]
    exchange: str
    describe: Callable[[], Member]
    health: Callable[[], str]
    gateways: KnownGateways
    clock: Clock
    _run: str = field(default_factory=partial(secrets.token_hex, 8))
    _own_host: str = ""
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
    def faults(self) -> tuple[str, ...]:
        known = {peer.endpoint for peer in self._peers.values()}
        latest = self.clock.now() - 10 * PEER_TIMEOUT
        faults = [
            f"a gateway is unreachable: {why}"
            for endpoint, (since, why) in sorted(self._unreachable.items())
            if endpoint not in known and since < latest
        ]
        return tuple(filter(None, (self._lookup_error, self._same_name, *faults)))

    def jobs(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        return {"gateways": self.follow}

    async def start(self) -> None:
        """Sync with the peers once, before any local decision."""
        with suppress(TimeoutError):
            async with (
                asyncio.timeout(INITIAL_SYNC_TIMEOUT),
                aiohttp.ClientSession(timeout=TIMEOUT) as session,
            ):
                await self._look_up()
                await asyncio.gather(*(self._poll(session, endpoint) for endpoint in self._endpoints()))

    async def leave(self) -> None:
        """Do nothing: the peers notice."""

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
                await self.gateways.update(self._members())
                self._wake.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(RETRY_INTERVAL):
                        await self._wake.wait()

    # Discovery

    async def _look_up(self) -> None:
        faults = []
        for endpoint in self.seeds:
            host, port = split_host_port(endpoint)
            try:
                self._listed[endpoint] = tuple(host_port(address, port) for address in await resolve(host))
            except (OSError, UnicodeError) as error:  # keep the previous addresses
                faults.append(f"the name {host} of the gateways does not resolve: {error}")
        self._lookup_error = "; ".join(faults)

    def _endpoints(self) -> frozenset[str]:
        """The addresses to poll: those in DNS, and those of live peers that are not."""
        now = self.clock.now()
        self._inbound = {
            endpoint: at for endpoint, at in self._inbound.items() if now - at < 10 * PEER_TIMEOUT
        }
        living = (peer.endpoint for peer in self._peers.values() if now - peer.at < PEER_TIMEOUT)
        return frozenset(
            {
                *living,
                *self._inbound,
                *(endpoint for endpoints in self._listed.values() for endpoint in endpoints),
            }
        )

    def _members(self) -> list[Member]:
        """All gateways seen since startup, including this one."""
        now = self.clock.now()
        me, why = self.describe(), self.health()
        found = [replace(me, address=me.address or self._own_host, alive=not why, why=why)]
        for peer in self._peers.values():
            silent = now - peer.at >= PEER_TIMEOUT
            text = self._unreachable.get(peer.endpoint, (now, "no response"))[1]
            found.append(replace(peer.member, alive=False, why=text) if silent else peer.member)
        return found

    # Polling

    async def _poll_forever(self, session: aiohttp.ClientSession, endpoint: str) -> None:
        cursor = ""
        while True:
            response = await self._poll(session, endpoint, cursor)
            cursor = cursor if response is None else response.cursor
            if response is None or response.run == self._run:
                await asyncio.sleep(RETRY_INTERVAL if response is None else LOOKUP_INTERVAL)

    async def _poll(
        self, session: aiohttp.ClientSession, endpoint: str, cursor: str = ""
    ) -> _Response | None:
        """Poll a peer once and merge its changes; None on failure."""
        try:
            own = self.describe().address or self._own_host
            at = host_port(own, split_host_port(self.exchange)[1]) if own else ""
            raw, _ = await self.link.request(session, endpoint, f"{PATH}?after={cursor}&at={at}")
            response = parse_response(raw, endpoint)
            self._unreachable.pop(endpoint, None)
            if response.run == self._run:
                self._own_host = split_host_port(endpoint)[0]
                return response
            await self.keys.merge(response.changes)
        except NodegateError as error:
            since, _ = self._unreachable.get(endpoint, (self.clock.now(), ""))
            if isinstance(error, Refused | Malformed) and endpoint not in self._unreachable:
                log.warning("cannot replicate from gateway %s: %s", endpoint, error)
            self._unreachable[endpoint] = since, str(error)
            return None
        member = response.member
        if member.id == self.describe().id:
            self._same_name = f"two gateways are named {member.id}: give each its own cluster.name"
            return response
        if member.id not in self._peers:
            self._wake.set()
        self._peers[member.id] = _Peer(member=member, endpoint=endpoint, at=self.clock.now())
        return response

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
        changes, latest = await self.keys.changes(after, MAX_CHANGES)
        return response_json(
            _Response(
                run=self._run, cursor=f"{self._run}:{latest}", changes=changes,
                member=replace(self.describe(), why=self.health()),
            )
        ), ""  # fmt: skip


# Wire format between gateways of different versions: the keys must not change.


def response_json(response: _Response) -> bytes:
    member = response.member
    document: dict[str, Any] = {
        "run": response.run, "cursor": response.cursor, "port": member.port, "why": member.why, "gateway": meta_of(member),
        "address": member.address,
        "changes": [
            [one.key, one.version, None if one.value is None else b64encode(one.value).decode()]
            for one in response.changes
        ],
    }  # fmt: skip
    return json.dumps(document, separators=(",", ":")).encode()


def parse_response(raw: bytes, endpoint: str) -> _Response:
    """The inverse of `response_json`, for the gateway at `endpoint`. Raises Malformed."""
    try:
        data = json.loads(raw)
        return _Response(
            run=str(data["run"]),
            cursor=str(data["cursor"]),
            member=member_of(
                data["gateway"], address=data["address"] or split_host_port(endpoint)[0], port=int(data["port"]),
                why=str(data["why"]),
            ),
            changes=tuple(
                KeyChange(str(key), None if value is None else b64decode(value), int(version))
                for key, version, value in data["changes"]
            ),
        )  # fmt: skip
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise Malformed(f"{endpoint}: malformed response: {error!r}") from error
