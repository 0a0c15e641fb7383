"""Detects a private address that sends nearly all requests, which is probably a proxy or NAT missing from the settings.

Such an address is exempt from automatic bans. It is kept in one of HAProxy's map files, and so survives restarts.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Container, Iterable, Mapping
from contextlib import suppress

from nodegate.base.files.private import read_private
from nodegate.base.net.addresses import PRIVATE_NETWORKS, is_within
from nodegate.components import GatewayContext
from nodegate.daemon import dominance
from nodegate.daemon.dominance import dominant_client
from nodegate.errors import NodegateError
from nodegate.haproxy.config.frontend.client_address import DOMINANT_CLIENT, Mark
from nodegate.haproxy.runtime.driver import HaproxyDriver
from nodegate.haproxy.runtime.tables import Ban, client_network
from nodegate.monitoring.telemetry.events import Kind, event

log = logging.getLogger("nodegate.daemon")

WINDOW = 1000
"""The number of recent sampled requests in which a dominant client is looked for."""


class DominantClient:
    """Detects a private address that sends nearly all requests, and exempts it from HAProxy's automatic bans. It also
    supplies the operator's warning about that address (`context.client_notes`)."""

    def __init__(self, context: GatewayContext, driver: HaproxyDriver) -> None:
        self._context = context
        self._driver = driver
        self._clients: deque[str] = deque(maxlen=WINDOW)
        gateway = context.settings.gateway
        # Forget the stored dominant address if the operator has since listed it as a proxy.
        named = (*gateway.trusted_proxies, *gateway.proxy_protocol)
        stored = {
            address: mark
            for address, mark in _stored_entries(driver).items()
            if not is_within(address, named)
        }
        self._address = next(iter(stored), None)
        self._entries: Mapping[str, str] = {}
        self._set_entries(stored or self._wanted_entries())
        context.client_notes = self.notes

    def observe(self, clients: Iterable[str], joined_pools: Container[str] = ()) -> None:
        """Add the client addresses of some sampled requests, and decide again which address is dominant, if any. The
        policies may have changed, so this is done even without new requests.

        `joined_pools` has the addresses of other gateways that use this one as a volunteer's node. Their calls in that
        role are not among `clients`, so only their other requests can keep them dominant."""
        self._clients.extend(clients)
        before = self._address
        is_pool = before in joined_pools and len(self._clients) < dominance.MIN_REQUESTS
        found = dominant_client(self._clients, None if is_pool else before)
        policies = [each.loaded.policy for each in self._context.policies.in_use()]
        is_declared = found is not None and all(is_within(found, each.client.trusted) for each in policies)
        self._address = None if is_declared else found
        self._set_entries(self._wanted_entries())
        if self._address not in {None, before}:
            (text,) = self.notes()
            log.warning("%s", text)
            self._context.alerting.emit(
                event(self._context.clock.now(), Kind.DOMINANT_CLIENT, f"client/{self._address}", text)
            )

    async def lift_automatic_ban(self, bans: Iterable[Ban]) -> None:
        """Lift the automatic ban of the dominant client, if HAProxy imposed one before that address was recognised as a
        likely proxy. An operator's ban stays."""
        if self._address is None:
            return
        key = client_network(self._address)
        for ban in bans:
            if ban.automatic and ban.client == key:
                with suppress(NodegateError):  # tried again with the next sample
                    await self._context.firewall.unban(ban.client)

    def notes(self) -> tuple[str, ...]:
        if self._address is None:
            return ()
        # Warn if the address may call restricted methods as a local client. That right is not withdrawn, because a
        # single validator on another host looks the same as a proxy.
        policies = (each.loaded.policy for each in self._context.policies.in_use())
        is_local = any(
            each.has_restricted_methods and is_within(self._address, each.client.local) for each in policies
        )
        effect = ", and everybody behind it may call restricted methods" if is_local else ""
        gateway = self._context.settings.gateway
        remedy = (
            "If it is a proxy, name it in gateway.trusted_proxies or gateway.proxy_protocol (Kubernetes: "
            "externalTrafficPolicy Local); if it is one client of your own, in the policy's client.trusted"
        )
        if is_within(self._address, gateway.trusted_proxies):
            remedy = f"It is a listed proxy, but sends no address in {gateway.client_header}: check gateway.client_header"
        return (
            f"nearly all requests come from {self._address}, so they share one client's limits; "
            f"it is not banned automatically{effect}. {remedy}",
        )

    def _wanted_entries(self) -> Mapping[str, str]:
        if self._address is not None:
            return {self._address: Mark.PROXY.value}
        # Exempt all private networks from automatic bans until enough requests have been sampled. Otherwise an early
        # burst of bad requests could get a proxy banned.
        if len(self._clients) < dominance.MIN_REQUESTS:
            return dict.fromkeys(PRIVATE_NETWORKS, Mark.UNDECIDED.value)
        return {}

    def _set_entries(self, entries: Mapping[str, str]) -> None:
        if entries != self._entries:
            self._entries = entries
            self._driver.set_dominant_client(entries)


def _stored_entries(driver: HaproxyDriver) -> dict[str, str]:
    """Read the dominant client's address from the HAProxy map file that the previous daemon left. Returns that one map
    entry, or an empty dict."""
    with suppress(NodegateError):
        match (read_private(driver.paths.map_file(DOMINANT_CLIENT)) or "").split():
            case [address, Mark.PROXY as mark] if is_within(address, ("0.0.0.0/0", "::/0")):
                return {address: mark}
    return {}
