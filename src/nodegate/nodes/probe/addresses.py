"""DNS resolution for probes. Host names are resolved regularly and after a failure, but probes stay with one address.

An address that has responded is used for as long as the name resolves to it, so that probes, health state and HAProxy
all refer to the same machine. One failure is enough to switch between IPv4 and IPv6, because both addresses are assumed
to be the same machine. A failed lookup keeps the last known addresses, so that a broken name server does not empty a
pool.
"""

from __future__ import annotations

import asyncio
import socket
from dataclasses import dataclass, field

from nodegate.base.net.addresses import is_ipv6
from nodegate.base.net.dialing import resolve
from nodegate.model import Failure, FailureKind

# Seconds for which a DNS lookup is cached. DNS records that are meant to change usually have a TTL of 30 to 60 seconds.
LOOKUP_TTL = 30.0
# Seconds for which a DNS lookup is cached once a probe has failed. This is short because the node may have moved.
RETRY_TTL = 1.0
# Seconds that a probe waits for a new DNS lookup after a failure. This is short so that, with a slow name server, the
# probe still has time to try the known address.
RETRY_WAIT = 0.25
# Consecutive failures of a node's IP address before another address of the same IP version is tried. By default a node
# is marked down after three failures, so the switch takes nothing out of service.
MAX_FAILURES = 5

# getaddrinfo errors that mean "no such name", as opposed to "try again later".
_NO_SUCH_NAME = frozenset({socket.EAI_NONAME, getattr(socket, "EAI_NODATA", -5)})


@dataclass(slots=True)
class _Name:
    """The cached DNS result for one host name. `looked_up` is the event loop's time of the last lookup. `has_failed` is
    True if a request to one of the addresses has failed since that lookup."""

    addresses: tuple[str, ...] = ()
    looked_up: float = float("-inf")
    has_failed: bool = False
    failure: str | None = None
    lookup: asyncio.Task[None] | None = None


@dataclass(slots=True)
class _Choice:
    """The address in use for one host and port, and its consecutive failures."""

    address: str
    failures: int = 0


@dataclass(slots=True)
class Addresses:
    """Resolves the nodes' host names, and remembers which IP address is in use for each. A host's entry stays until
    `keep` drops it. Use this from one event loop only."""

    _names: dict[str, _Name] = field(default_factory=dict)
    _choices: dict[tuple[str, int], _Choice] = field(default_factory=dict)
    _slots: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(16))

    async def candidates(self, host: str, port: int) -> tuple[str, ...] | Failure:
        """The IP addresses of `host` to try, in order, or a Failure if it does not resolve. While the address in use
        keeps responding, only that one is returned."""
        name = self._names.setdefault(host, _Name())
        ttl = RETRY_TTL if name.has_failed or not name.addresses else LOOKUP_TTL
        if asyncio.get_running_loop().time() - name.looked_up > min(ttl, LOOKUP_TTL):
            await self._refresh(host, name)
        if not name.addresses:
            return Failure(kind=FailureKind.NAME, text=name.failure or f"the name {host} has no address")
        choice = self._choices.get((host, port))
        if choice is not None and choice.address in name.addresses:
            if not choice.failures:
                return (choice.address,)
            if choice.failures < MAX_FAILURES:
                others = (each for each in name.addresses if is_ipv6(each) != is_ipv6(choice.address))
                return (choice.address, *others)
            after = name.addresses.index(choice.address) + 1
            return name.addresses[after:] + name.addresses[:after]
        return name.addresses

    def record_success(self, host: str, port: int, address: str) -> None:
        """Record a response: this address is used from now on."""
        if host != address:
            self._choices[host, port] = _Choice(address)

    def record_failure(self, host: str, port: int, address: str) -> None:
        """Record that the address was unreachable or did not respond."""
        if (name := self._names.get(host)) is not None:
            name.has_failed = True
        choice = self._choices.get((host, port))
        if choice is not None and choice.failures < MAX_FAILURES:
            choice.failures += choice.address == address
        elif host != address:
            # No address is known to work. Mark this one as exhausted, so that the next probe starts with the following
            # address: this one may accept connections but never respond.
            self._choices[host, port] = _Choice(address, failures=MAX_FAILURES)

    def keep(self, hosts: set[str]) -> None:
        self._names = {host: name for host, name in self._names.items() if host in hosts}
        self._choices = {key: choice for key, choice in self._choices.items() if key[0] in hosts}

    def close(self) -> None:
        for name in self._names.values():
            if name.lookup is not None:
                name.lookup.cancel()

    async def _refresh(self, host: str, name: _Name) -> None:
        """Start a DNS lookup of `host` unless one is running, and wait for it if no address is known or one has failed.
        The lookup is shared, so it continues if a waiting caller is cancelled."""
        if name.lookup is None:
            name.lookup = asyncio.create_task(self._look_up(host, name))
        if not name.addresses:
            await asyncio.shield(name.lookup)
        elif name.has_failed:
            await asyncio.wait([name.lookup], timeout=RETRY_WAIT)

    async def _look_up(self, host: str, name: _Name) -> None:
        try:
            async with self._slots:
                name.addresses = await resolve(host)
                name.failure = None
        except socket.gaierror as error:
            reason = (error.strerror or "no reason given").lower()
            name.failure = f"the name {host} does not resolve: {reason}"
            if error.errno in _NO_SUCH_NAME:
                name.addresses = ()
        except (OSError, UnicodeError) as error:
            name.failure = f"the name {host} does not resolve: {error}"
        finally:
            name.looked_up = asyncio.get_running_loop().time()
            name.has_failed = False
            name.lookup = None
