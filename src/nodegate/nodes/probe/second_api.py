"""Finds the gRPC port of an IOTA Rebased node that is known by its JSON-RPC URL."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace

from nodegate.base.chains import COMPANION_KIND, PRIMARY_KIND
from nodegate.base.net.addresses import url_host_port
from nodegate.kinds import adapter_of, conventions_of
from nodegate.model import Node, Reading
from nodegate.model.companions import url_at_port
from nodegate.nodes.probe.once import probe_once
from nodegate.ports import Clock
from nodegate.settings.sections import ProbeSettings

TIMEOUT = 2.0
"""Seconds to wait for a port that a firewall may block."""


def likely_ports(node: Node) -> list[int]:
    """The ports at which an IOTA Rebased node may serve gRPC: the port of its JSON-RPC URL, which a proxy may share
    between both APIs, and the default gRPC port.

    The default gRPC port is included only if JSON-RPC is at its default port too; otherwise it could belong to another
    node on that host. It is never included for a node with an API key, which must not be sent elsewhere.
    """
    if node.kind != PRIMARY_KIND:
        return []
    port = url_host_port(node.url)[1]
    usual = conventions_of(COMPANION_KIND).port
    if usual is None or port != conventions_of(PRIMARY_KIND).port or node.key:
        return [port]
    return [port, usual]


async def find_grpc(
    node: Node,
    chain: str | None,
    clock: Clock,
    *,
    ports: Sequence[int] | None = None,
    timeout: float = TIMEOUT,
) -> int | None:
    """Return the first of `ports` at which the node serves gRPC for `chain` (None: any chain); None if there is none.
    `ports` defaults to `likely_ports(node)`. Raises Unavailable if this machine cannot probe."""

    async def responds(port: int) -> bool:
        candidate = replace(node, url=url_at_port(node.url, port), kind=COMPANION_KIND, options={})
        found = await probe_once(adapter_of(COMPANION_KIND), candidate, ProbeSettings(timeout=timeout), clock)
        return isinstance(found.outcome, Reading) and chain in {None, found.outcome.chain}

    ports = likely_ports(node) if ports is None else ports
    results = await asyncio.gather(*map(responds, ports))
    return next((port for port, has_grpc in zip(ports, results, strict=True) if has_grpc), None)
