"""Reads HAProxy's Prometheus exporter and its threads' policy versions, both over HTTP on a Unix socket."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Collection
from pathlib import Path

import aiohttp

from nodegate.errors import Unavailable
from nodegate.haproxy.config.backend.server_names import server_name
from nodegate.model import Server
from nodegate.model.lanes import TRUSTED_SUFFIX

METRICS_TIMEOUT = 10.0
VERSION_CHECKS = 6
"""How often the daemon asks HAProxy for a policy's version to confirm that an update is active. Each thread loads the
policy separately, so each query uses a new connection, in the hope of reaching another thread."""

METRICS_BY_SERVER = 1000
"""The most servers for which HAProxy's metrics are exported per server. With more servers, only the totals per backend
and frontend are exported. Servers in the backends for trusted nodes do not count, because they only duplicate other
servers once a pool has a third party."""

_SERVER = re.compile(rb'(?<=[{,])proxy="([^"]*)",server="([^"]*)"')


class Exporter:
    """A client for HAProxy's internal HTTP socket, which serves Prometheus metrics and the policies' versions."""

    def __init__(self, path: Path) -> None:
        self._path = str(path)

    async def metrics(self, servers: Collection[Server]) -> bytes:
        """Return HAProxy's Prometheus metrics, with servers labelled by node id. If there are very many `servers`, all
        per-server metrics are left out, because they would take tens of megabytes. Raises Unavailable if HAProxy does
        not respond."""
        scopes = ("global", "frontend", "backend") if _counted(servers) > METRICS_BY_SERVER else ("*",)
        query = "&".join(f"scope={scope}" for scope in scopes)
        try:
            async with (
                self._session() as session,
                session.get(f"http://haproxy/metrics?{query}") as response,
            ):
                if response.status != 200:
                    raise Unavailable(f"HAProxy's exporter returned status {response.status}")
                return await asyncio.to_thread(with_node_ids, await response.read(), servers)
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise Unavailable(f"HAProxy's exporter does not respond: {str(error) or 'timeout'}") from error

    async def obeys(self, policy: str, version: str) -> bool:
        """Whether HAProxy's threads enforce this version of the policy."""
        try:
            async with self._session(force_close=True) as session:
                for _ in range(VERSION_CHECKS):
                    async with session.get(f"http://haproxy/policy/{policy}") as response:
                        if response.status != 200 or await response.text() != version:
                            return False
        except (aiohttp.ClientError, TimeoutError, OSError):
            return False
        return True

    def _session(self, *, force_close: bool = False) -> aiohttp.ClientSession:
        """Create an HTTP session on the exporter's socket. With `force_close`, each request opens a new connection."""
        connector = aiohttp.UnixConnector(self._path, force_close=force_close)
        timeout = aiohttp.ClientTimeout(total=METRICS_TIMEOUT)
        return aiohttp.ClientSession(connector=connector, timeout=timeout, trust_env=False)


def missing_metrics_note(servers: Collection[Server]) -> str | None:
    """Return the note for `nodegate status` if there are too many servers for per-server metrics."""
    count = _counted(servers)
    if count <= METRICS_BY_SERVER:
        return None
    return (
        f"/metrics/haproxy has no series per node (haproxy_server_*): the nodes' lanes have {count:,} servers, "
        f"and the limit is {METRICS_BY_SERVER:,}"
    )


def _counted(servers: Collection[Server]) -> int:
    return sum(not server.backend.endswith(TRUSTED_SUFFIX) for server in servers)


def with_node_ids(text: bytes, servers: Collection[Server]) -> bytes:
    """Return HAProxy's metrics with each `server` label set to the node's id. HAProxy itself knows some servers by
    their Host header instead."""
    ids = {
        f'proxy="{server.backend}",server="{server_name(server)}"'.encode(): (
            f'proxy="{server.backend}",server="{server.name}"'.encode()
        )
        for server in servers
        if server.host is not None
    }
    if not ids:
        return text
    return _SERVER.sub(lambda match: ids.get(match[0], match[0]), text)
