"""A standalone Prometheus endpoint for one collector."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import contextmanager

from prometheus_client import CollectorRegistry, start_http_server
from prometheus_client.registry import Collector

from nodegate.base.net.addresses import split_host_port
from nodegate.errors import Unavailable


def registry_of(collector: Collector) -> CollectorRegistry:
    registry = CollectorRegistry()
    registry.register(collector)
    return registry


@contextmanager
def serving(collector: Collector, address: str, *, fault: str = "cannot serve metrics on") -> Iterator[str]:
    """Serve metrics on `HOST:PORT` (`*`: all addresses) and yield the URL. Raises Unavailable, prefixed by `fault`."""
    host, port = split_host_port(address)
    if host == "*" and socket.has_dualstack_ipv6():
        host = "::"
    try:
        server, _ = start_http_server(port, host, registry=registry_of(collector))
    except OSError as error:
        raise Unavailable(f"{fault} {address}: {error.strerror or error}") from error
    try:
        yield f"http://{address}/metrics"
    finally:
        server.shutdown()
        server.server_close()
