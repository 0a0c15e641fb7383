"""Checks a node before it is registered: the probe of `nodegate check`, limited to allowed addresses."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from ipaddress import ip_address

from nodegate.base.net.addresses import (
    has_both_families,
    host_port,
    is_address,
    is_ipv6,
    split_host_port,
    url_host_port,
    within,
)
from nodegate.base.net.dialing import first_reachable, resolve
from nodegate.components import GatewayContext
from nodegate.errors import Unavailable
from nodegate.health.formats import format_heights
from nodegate.health.rules import SYNCING, Finding, assess, criteria_of, down
from nodegate.kinds import adapter_of, conventions_of
from nodegate.model import Answer, Failure, FailureKind, Node, Observation, PoolView, Reading, Status
from nodegate.nodes.probe.once import probe_once
from nodegate.nodes.probe.second_api import find_grpc, likely_ports
from nodegate.nodes.probe.target import Target, upstreams_of
from nodegate.ports import Adapter
from nodegate.web.portal.address_rules import forbidden
from nodegate.web.portal.advice import Advice, advice_on, for_kind, format_reading, sentence
from nodegate.web.portal.gateways import limits_pool, read_grant, why_unconfirmed, with_grant
from nodegate.web.portal.records import Grant, Registration

Resolve = Callable[[str], Awaitable[tuple[str, ...]]]
BeforeProbe = Callable[[Sequence[str]], Awaitable[None]]
"""Called with the addresses that are about to be probed."""

MAX_ADDRESSES = 3
"""Limits the addresses tried per name, since a DNS response may have hundreds."""
PROBE_TIMEOUT = 5.0
"""Seconds per address, as in `nodegate check`."""
MAX_CONCURRENT_CHECKS = 8
"""Maximum number of concurrent node checks. Further ones wait up to `QUEUE_TIMEOUT` seconds; then the page asks the
user to try again."""
QUEUE_TIMEOUT = 10.0
LOOKUP_TIMEOUT = 5.0
CONNECT_TIMEOUT = 2.0
"""Seconds to find out which address family works."""


_NOT_PUBLIC = "Enter your node's public address: that of your router, if it forwards the port."
_NOT_YOUR_NODE = "Enter the address of your own node."
_NOT_YOUR_GATEWAY = (
    "Check that this URL leads to the gateway on which you run the command, and that your firewall and router "
    "allow its port from the internet. --url sets another one."
)


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckResult:
    """The result of a check. `address` is the one that was probed, None when none is allowed."""

    advice: tuple[Advice, ...]
    address: str | None = None
    facts: str = ""
    responded: bool = False
    grant: Grant | None = None
    """If the node is a volunteer's own nodegate: the API key that it has confirmed, and the call rate that the key
    allows."""

    @property
    def passed(self) -> bool:
        return self.address is not None and not any(item.blocking for item in self.advice)


@dataclass(eq=False)
class NodeChecker:
    """Checks nodes, a few at a time."""

    context: GatewayContext
    look_up: Resolve = resolve

    def __post_init__(self) -> None:
        self._upstreams = upstreams_of(self.context.settings)
        self._slots = asyncio.Semaphore(MAX_CONCURRENT_CHECKS)

    async def check(
        self, url: str, kind: str, pool: str, *, before: BeforeProbe | None = None, grant: Grant | None = None
    ) -> CheckResult:
        """Check the node at a validated URL. Its host name is resolved only once, and all its addresses must be
        allowed.

        - `before`: called with the addresses before they are probed. It may raise to stop the check.
        - `grant`: the API key to use if the node is a volunteer's own nodegate.

        Raises Unavailable if too many checks are in flight, or if this machine cannot probe.
        """
        try:
            async with asyncio.timeout(QUEUE_TIMEOUT):
                await self._slots.acquire()
        except TimeoutError as error:
            raise Unavailable("many nodes are being checked just now; try again in a minute") from error
        try:
            addresses = await self.addresses(url)
            if isinstance(addresses, Advice):
                return CheckResult(advice=(addresses,))
            check_result = CheckResult(advice=())
            probed = _sample(addresses)
            if before is not None:
                await before(probed)
            for address in await reachable_first(probed, url):
                node = Node(id="check", url=url, kind=kind, pool=pool, address=address)
                check_result = await (
                    self._probe(node) if grant is None else self._probe_gateway(node, grant)
                )
                if check_result.passed:
                    break
            return check_result
        finally:
            self._slots.release()

    async def detect_kind(
        self, candidates: Mapping[str, tuple[str, str]], *, before: BeforeProbe
    ) -> tuple[str, CheckResult]:
        """Check a node as each possible kind until one fits, and return that kind with the check's result.

        `candidates` maps each kind to the URL and pool to try. `before` is told about each IP address once, before it
        is probed. Raises Unavailable if too many checks are in flight, or if this machine cannot probe.
        """
        counted: set[str] = set()

        async def count(addresses: Sequence[str]) -> None:
            await before([address for address in addresses if address not in counted])
            counted.update(addresses)

        found: dict[str, CheckResult] = {}
        for kind, (url, pool) in candidates.items():
            found[kind] = await self.check(url, kind, pool, before=count)
            node = Node(id="check", url=url, kind=kind, pool=pool, address=found[kind].address)
            if found[kind].responded and await limits_pool(self._target(node)):
                return kind, replace(found[kind], advice=(self._join_advice(),))
            if found[kind].facts or len(candidates) == 1:
                return kind, replace(found[kind], advice=for_kind(found[kind].advice, kind))
        # No kind has returned blockchain data, such as a height. Prefer one whose check has passed anyway, as a plain
        # HTTP service's can.
        kind = next((kind for kind, result in found.items() if result.passed), next(iter(found)))
        return kind, found[kind]

    def _join_advice(self) -> Advice:
        return Advice(
            text="This is a nodegate. It would count all our users as one client, and could throttle or ban them.",
            remedy="Run this command on its machine instead. Or, to give us unlimited access, add our gateways' "
            "addresses to client.trusted in its policy.",
            command=f"nodegate join {self.context.settings.portal.public_url} --email ADDRESS",
            blocking=True,
        )

    async def read_grant(self, registration: Registration, grant: Grant) -> Grant | Answer | Failure:
        """Ask a volunteer's nodegate, at its registered IP address, to confirm the API key in `grant`. Return the grant
        with the key's current call rate, or else the response or failure."""
        return await read_grant(self._target(node_of(registration)), grant)

    async def grpc_port(self, node: Node) -> int | None:
        """Find the port on which a node also serves gRPC. Return None if there is none, or if the node's pool does not
        offer gRPC. Raises Unavailable."""
        if not self.context.settings.pool(node.pool).grpc or node.address is None:
            return None
        ports = [port for port in likely_ports(node) if not self._is_gateway(node.address, port)]
        view = self.context.snapshot().health.pools.get(node.pool) or PoolView(pool=node.pool)
        return await find_grpc(node, view.chain, self.context.clock, ports=ports)

    async def addresses(self, url: str) -> tuple[str, ...] | Advice:
        """The addresses of a URL's host, all of them allowed, or why it is refused."""
        host, port = url_host_port(url)
        found: tuple[str, ...] = ()
        if is_address(host):
            found = (str(ip_address(host)),)
        else:
            with suppress(OSError, UnicodeError):  # includes TimeoutError
                async with asyncio.timeout(LOOKUP_TIMEOUT):
                    found = await self.look_up(host)
        if not found:
            return advice_on(Failure(kind=FailureKind.NAME, text=f"the name {host} does not resolve"))[0]
        for address in found:
            if (why := forbidden(address, self.context.settings.portal.networks)) is not None:
                return Advice(text=f"{why}.", remedy=_NOT_PUBLIC, blocking=True)
            if self._is_gateway(address, port):
                return Advice(
                    text=f"{host_port(address, port)} is this gateway itself.",
                    remedy=_NOT_YOUR_NODE,
                    blocking=True,
                )
        return found

    def _is_gateway(self, address: str, port: int) -> bool:
        """Whether this address and port lead back to the gateway's own machine, and so must not be registered.

        The gateway's own port would create a request loop. Any other port may be a private service, which the host
        firewall does not protect from local requests; those are allowed only if `portal.networks` includes the address.
        """
        listeners = {split_host_port(listen) for listen in self.context.settings.gateway.client_addresses}
        if (address, port) in listeners:
            return True
        is_loop = port in {listening for _, listening in listeners}
        return (is_loop or not within(address, self.context.settings.portal.networks)) and is_local(address)

    def _target(self, node: Node) -> Target:
        return Target.of(node, self._upstreams.get(node.pool))

    async def _probe_gateway(self, node: Node, grant: Grant) -> CheckResult:
        node = with_grant(node, grant)
        found = await read_grant(self._target(node), grant)
        if not isinstance(found, Grant):
            advice = Advice(text=sentence(why_unconfirmed(found)), remedy=_NOT_YOUR_GATEWAY, blocking=True)
            return CheckResult(advice=(advice,), address=node.address)
        return replace(await self._probe(node), grant=found)

    async def _probe(self, node: Node) -> CheckResult:
        adapter = adapter_of(node.kind)
        node = replace(node, options=conventions_of(node.kind).examination)
        settings = self.context.settings.probe.model_copy(update={"timeout": PROBE_TIMEOUT})
        target = self._target(node)
        observation = await probe_once(adapter, node, settings, self.context.clock, target=target)
        found = self._evaluate(observation, adapter, node.pool)
        reading = observation.outcome
        summary = ""
        if isinstance(reading, Reading):
            summary = format_reading(reading)
            if port := await self.grpc_port(node):
                summary += f", gRPC on port {port}"
        responded = observation.latency is not None
        return CheckResult(advice=advice_on(found), address=node.address, facts=summary, responded=responded)

    def _evaluate(
        self, observation: Observation, adapter: Adapter, pool: str
    ) -> Failure | tuple[Finding, ...]:
        reading = observation.outcome
        if isinstance(reading, Failure):
            return reading
        criteria = criteria_of(adapter.criteria, self.context.settings.pool(pool))
        view = self.context.snapshot().health.pools.get(pool) or PoolView(pool=pool)
        if criteria.lag_seconds is not None and view.criteria.max_lag is not None:
            criteria = replace(criteria, max_lag=view.criteria.max_lag)
        if criteria.chain is None:
            criteria = replace(criteria, chain=view.chain)
        findings = assess(reading, criteria, now=observation.at, latency=observation.latency)
        if view.height is None or reading.height is None or criteria.max_lag is None:
            return findings
        behind = view.height - reading.height
        # Allow twice the usual lag, because the pool's height dates from the last reconciliation and may be outdated.
        allowed = 2 * criteria.max_lag + 1
        if abs(behind) <= allowed:
            return tuple(finding for finding in findings if finding.rule != SYNCING)
        lagging = any(finding.rule == "lag" and finding.severity is Status.DOWN for finding in findings)
        if behind > allowed and not lagging:
            findings += (down("lag", f"{format_heights(behind, criteria.unit)} behind the other nodes"),)
        return findings


def _sample(addresses: Sequence[str]) -> tuple[str, ...]:
    """Choose up to `MAX_ADDRESSES` of a name's addresses, in order, but including one of each address family."""
    other_family = [each for each in addresses if is_ipv6(each) != is_ipv6(addresses[0])]
    return tuple(dict.fromkeys((addresses[0], *other_family[:1], *addresses)))[:MAX_ADDRESSES]


async def reachable_first(addresses: Sequence[str], url: str) -> Sequence[str]:
    """Order the URL's allowed `addresses` for probing. If they are of both families, the first to accept a connection
    moves to the front."""
    if has_both_families(addresses):
        with suppress(TimeoutError):
            async with asyncio.timeout(CONNECT_TIMEOUT):
                first = await first_reachable(addresses, url_host_port(url)[1])
            return sorted(addresses, key=lambda each: each != first)
    return addresses


async def needs_other_address(address: str, addresses: Sequence[str], url: str) -> bool:
    """Whether a node should be moved from its current IP `address` to another of the `addresses` that its host name
    resolves to. That is so if the current one is not among them, or is unreachable while one of the other IP version
    works."""
    if address not in addresses:
        return True
    return (await reachable_first(_sample((address, *addresses)), url))[0] != address


def node_of(registration: Registration) -> Node:
    """Build the node record with which the portal itself sends requests to a registered node."""
    node = Node(
        id="check",
        url=registration.url,
        kind=registration.kind,
        pool=registration.pool,
        address=registration.address,
    )
    return with_grant(node, registration.grant)


def is_local(address: str) -> bool:
    """True if the IP address belongs to this machine: the kernel then also picks it as the source address. Binding it
    would prove nothing if `net.ipv4.ip_nonlocal_bind` is set, as it is for virtual IPs."""
    ip = ip_address(address)
    if ip.is_loopback:
        return True
    family = socket.AF_INET if ip.version == 4 else socket.AF_INET6
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((address, 9))  # UDP: nothing is sent
        except OSError:
            return False
        return ip_address(str(probe.getsockname()[0]).partition("%")[0]) == ip
