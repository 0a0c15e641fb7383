"""DNS discovery: `dns://NAME:PORT` gives one node per address, `dns+srv://NAME` one per SRV record."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from nodegate.base.net.addresses import host_port, is_address, split_host_port
from nodegate.base.net.dialing import resolve
from nodegate.base.text.redaction import without_login
from nodegate.errors import Unavailable
from nodegate.nodes.sources.workload import make_node_id
from nodegate.settings.checks import split_url
from nodegate.settings.registry import SourceSettings

LOOKUP_INTERVAL = 5.0
"""Seconds between lookups; the system resolver may have its own cache."""
LINGER_SECONDS = 60.0
"""Seconds that a node stays after it last appeared in a response, since many servers return only some of a name's
addresses at a time. Probes detect a dead node much earlier."""
QUERY_TIMEOUT = 4.0
"""Seconds for one query, across all name servers."""
CONNECT_TIMEOUT = 1.0
"""Seconds to wait for a test connection to one IP address of a host that an SRV record names."""
MAX_CONCURRENT_TARGETS = 64
_MAX_TIER = 9
_DEFAULT_WEIGHT = 100

NodesByKey = Mapping[str, Mapping[str, object]]
"""The nodes that one DNS lookup has found, each as a mapping of node fields, keyed by IP address or node id."""


class DnsSource:
    """Discovers one node per IP address of a DNS name, using the system resolver. With the option `tls`, the nodes are
    reached by HTTPS, and their certificates must match that name."""

    options: tuple[str, ...] = ("tls",)

    def __init__(self, settings: SourceSettings) -> None:
        url = split_url(settings.url)
        tls = settings.options.get("tls", False)
        if not isinstance(tls, bool):
            raise ValueError("`tls` must be true or false")
        self._host = url.hostname or ""
        self._port = url.port
        self._path = url.path
        self._tls = tls
        # Each node with the time when it was last seen; kept across failed lookups.
        self._seen: dict[str, tuple[float, Mapping[str, object]]] = {}
        self._check(settings)

    def _check(self, settings: SourceSettings) -> None:
        if not self._host or self._port is None:
            raise ValueError(f"write dns://NAME:PORT, not {without_login(settings.url)}")

    async def lists(self) -> AsyncGenerator[Sequence[Mapping[str, object]], None]:
        """Yield the nodes seen in the last minute. Raises Unavailable if the name does not resolve."""
        loop = asyncio.get_running_loop()
        while True:
            found = await self._look_up()
            now = loop.time()
            seen = {name: one for name, one in self._seen.items() if now - one[0] < LINGER_SECONDS}
            self._seen = seen = seen | {name: (now, node) for name, node in found.items()}
            yield [seen[name][1] for name in sorted(seen)]
            await asyncio.sleep(LOOKUP_INTERVAL)

    async def _look_up(self) -> NodesByKey:
        try:
            addresses = await resolve(self._host)
        except (OSError, UnicodeError) as error:
            raise Unavailable(f"the name {self._host} does not resolve: {error}") from error
        return {address: self._node(address) for address in addresses}

    def _node(self, address: str) -> Mapping[str, object]:
        assert self._port is not None
        if not self._tls:
            # Nodes such as geth accept an IP address as the Host header, but refuse unknown names.
            return {"url": f"http://{host_port(address, self._port)}{self._path}"}
        return {
            "id": f"{address.replace(':', '-').strip('-')}-{self._port}",
            "address": address,
            "url": f"https://{host_port(self._host, self._port)}{self._path}",
        }


class SrvSource(DnsSource):
    """Discovers one node per SRV record of a DNS name. The records with the lowest priority number become tier 1.

    The option `server` is the name server, as HOST:PORT (default: the system's). With the option `tls`, the nodes are
    reached by HTTPS, and their certificates must match the host names in the records.
    """

    options = ("tls", "server")

    def _check(self, settings: SourceSettings) -> None:
        if not self._host or self._port is not None:
            raise ValueError(
                f"write dns+srv://NAME, not {without_login(settings.url)}: the records have the ports"
            )
        server = settings.options.get("server", "")
        host, _, port = str(server).rpartition(":")
        if server and not (is_address(host.strip("[]")) and port.isdecimal()):
            raise ValueError("`server` is the address and port of a name server, such as 127.0.0.1:8600")
        self._server = split_host_port(str(server)) if server else None
        self._addresses: dict[str, str] = {}  # the address in use, by node id

    async def _look_up(self) -> NodesByKey:
        from dns.exception import DNSException

        resolver = self._resolver()
        try:
            # Over UDP some servers, such as Consul, return only a few records, and different ones each time.
            records = list(await resolver.resolve(self._host, "SRV", search=True, tcp=True))
        except (DNSException, OSError) as error:
            raise Unavailable(f"the name {self._host} has no SRV records: {_reason(error)}") from error
        # Skip the target ".", which means that the service is not available (RFC 2782).
        records = [one for one in records if str(one.target) != "."]
        tiers = {priority: tier for tier, priority in enumerate(sorted({one.priority for one in records}), 1)}
        # Weights are relative within a priority, and 0 means "rarely", not "never".
        heaviest = {one.priority: one.weight for one in sorted(records, key=lambda one: one.weight)}
        slots = asyncio.Semaphore(MAX_CONCURRENT_TARGETS)

        async def node_of(record: Any) -> Mapping[str, object]:
            name = str(record.target).rstrip(".")
            most = heaviest[record.priority]
            node_id = make_node_id(name, record.port)
            try:
                async with slots:
                    response = await resolver.resolve_name(record.target, tcp=True)
                    address = await _choose_address(
                        list(response.addresses()), record.port, self._addresses.get(node_id)
                    )
            except (DNSException, OSError) as error:
                return {"id": node_id, "fault": f"the name {name} has no address: {_reason(error)}"}
            addresses[node_id] = address
            weight = _DEFAULT_WEIGHT
            if most:
                weight = max(1, round(_DEFAULT_WEIGHT * record.weight / most))
            node = {"id": node_id, "tier": min(_MAX_TIER, tiers[record.priority]), "weight": weight}
            if self._tls:
                return node | {"url": f"https://{name}:{record.port}{self._path}", "address": address}
            return node | {"url": f"http://{host_port(address, record.port)}{self._path}"}

        addresses: dict[str, str] = {}
        nodes = await asyncio.gather(*map(node_of, records))
        self._addresses = addresses
        return {str(node["id"]): node for node in nodes}

    def _resolver(self) -> Any:
        """A new resolver, which re-reads the system's configuration."""
        from dns.asyncresolver import Resolver

        resolver = Resolver(configure=self._server is None)
        resolver.lifetime = QUERY_TIMEOUT
        if self._server is not None:
            resolver.nameservers = [self._server[0]]
            resolver.port = self._server[1]
        return resolver


async def _choose_address(addresses: Sequence[str], port: int, current: str | None) -> str:
    """Choose one of a host's IP `addresses` that accepts connections on `port`. The `current` one is tried first, then
    IPv6 before IPv4. If none accepts, return the first in that order."""
    ordered = sorted(addresses, key=lambda address: (address != current, ":" not in address, address))
    if len(ordered) == 1:
        return ordered[0]
    for address in ordered:
        with suppress(OSError, TimeoutError):
            async with asyncio.timeout(CONNECT_TIMEOUT):
                _, writer = await asyncio.open_connection(address, port)
            writer.close()
            return address
    return ordered[0]


def _reason(error: Exception) -> str:
    return " ".join(str(error).split())
