"""The size of HAProxy's buffers, and the number of requests and TLS handshakes that its memory has buffers for."""

from __future__ import annotations

from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.service_routes import rules

HEADER_BYTES = 17_408
"""Bytes of an HAProxy buffer that a request's body cannot use: 16 KiB for headers, and 1 KiB for rewriting them."""

MIN_BUFFER_BYTES = 16_384
"""The smallest size of HAProxy's buffers, which is also its default. A response's headers must fit into one buffer."""

BUFFERS_PER_REQUEST = 2
"""The buffers that an open request usually holds: one for its body, and one on its way to or from a socket."""

REQUESTS_SHARE = 1 / 4
"""The share of the memory granted to HAProxy that the buffers of clients' open requests may take."""

HANDSHAKE_BYTES = 230_000
"""The memory that a client can occupy with an unfinished TLS handshake. OpenSSL accepts a ClientHello of 128 KiB."""

HANDSHAKES_SHARE = 1 / 2
"""The share of the memory granted to HAProxy that unfinished TLS handshakes may take."""

MIN_HANDSHAKES = 2300
"""The number of unfinished TLS handshakes that even a small machine allows, so that 2,000 devices behind one address
can connect at the same moment. Ordinary handshakes need far less than `HANDSHAKE_BYTES`."""


def buffer_size(gateway: GatewaySpec) -> int:
    """Return `tune.bufsize` in bytes. One size applies to all of HAProxy, so it suits both the pools and the service
    routes."""
    return max(_size_for_pools(gateway), rules.buffer_size(gateway.services, gateway.settings))


def request_capacity(gateway: GatewaySpec) -> int:
    """Return the number of open requests for which HAProxy has memory. It is at least one for each connection."""
    usable_bytes = int(gateway.resources.memory * REQUESTS_SHARE)
    fitting = usable_bytes // (BUFFERS_PER_REQUEST * buffer_size(gateway))
    return max(fitting, gateway.settings.gateway.maxconn)


def handshake_capacity(gateway: GatewaySpec) -> int:
    """Return the number of unfinished TLS handshakes for which HAProxy has memory."""
    return max(int(gateway.resources.memory * HANDSHAKES_SHARE) // HANDSHAKE_BYTES, MIN_HANDSHAKES)


def _size_for_pools(gateway: GatewaySpec) -> int:
    """Return the size in bytes that HAProxy's buffers need for the requests of all pools, rounded up to KiB.

    With smaller buffers than a policy requires, the guard could validate a truncated body. Larger ones cost CPU:
    HAProxy copies the whole buffer of a request that it may retry.
    """
    unguarded = 0 if gateway.all_guarded else gateway.settings.gateway.max_body + HEADER_BYTES
    validated = {name for pool, name in gateway.guarded.names.items() if pool not in gateway.grpc}
    size = max(MIN_BUFFER_BYTES, unguarded, *(gateway.guarded.policies[name].buffer for name in validated))
    return -(-size // 1024) * 1024
