"""Warns if the HAProxy that nodegate bundles from PyPI uses TLS with other hosts, because its OpenSSL is out of
date."""

from __future__ import annotations

import logging
from collections.abc import Iterable

from nodegate.common.addresses import is_loopback, split_host_port, url_host_port
from nodegate.common.model import Node
from nodegate.common.settings import GatewaySettings
from nodegate.haproxy.config.firewall.sharing import Sharing
from nodegate.haproxy.runtime.binary import PREFERRED_VERSIONS

log = logging.getLogger("nodegate.dataplane")

_CONSEQUENCE = (
    "uses the bundled HAProxy, whose OpenSSL gets no system updates; switch to a distribution's package "
    f"({PREFERRED_VERSIONS}) or the container image: see docs/guides/install.md#which-haproxy"
)


def listeners_warning(addresses: Iterable[str]) -> str | None:
    """Return the warning that the bundled HAProxy serves TLS on these addresses with an outdated OpenSSL. Return None
    if all are loopback addresses."""
    public = [address for address in addresses if not is_loopback(split_host_port(address)[0])]
    return f"TLS on {', '.join(public)} {_CONSEQUENCE}" if public else None


def nodes_warning(hosts: Iterable[str]) -> str | None:
    """Return the warning that the bundled HAProxy connects to nodes with an outdated OpenSSL. Return None if all
    `hosts` are loopback addresses."""
    has_remote = not all(map(is_loopback, hosts))
    return f"TLS to nodes and providers {_CONSEQUENCE}" if has_remote else None


class BundledTls:
    """Warns if the running HAProxy is the bundled build and uses TLS with other hosts, because that build's OpenSSL
    gets no security updates."""

    def __init__(self, gateway: GatewaySettings) -> None:
        self._gateway = gateway
        self._nodes_warning: str | None = None
        self.warnings: tuple[str, ...] = ()
        """The current warnings about the bundled HAProxy's OpenSSL. Each is logged when it first appears."""

    def set_nodes(self, nodes: Iterable[Node]) -> None:
        over_tls = (node for node in nodes if node.url.lower().startswith("https:"))
        self._nodes_warning = nodes_warning(url_host_port(node.url)[0] for node in over_tls)

    def check(self, sharing: Sharing, *, is_bundled: bool) -> None:
        """Update `warnings`. `is_bundled` says whether the running HAProxy is the bundled build."""
        for_gateways = (sharing.listen,) if sharing.listen and sharing.tls else ()
        on_listeners = listeners_warning((*self._gateway.https_addresses, *for_gateways))
        warnings = tuple(filter(None, (on_listeners, self._nodes_warning))) if is_bundled else ()
        for warning in warnings:
            if warning not in self.warnings:
                log.warning("%s", warning)
        self.warnings = warnings
