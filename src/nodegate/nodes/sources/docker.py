"""Docker discovery (`docker:///run/docker.sock` or `docker://HOST:PORT`): containers, selected by label."""

from __future__ import annotations

import asyncio
import json
import re
import socket
from collections.abc import AsyncGenerator, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import aiohttp

from nodegate.base.text.redaction import without_login
from nodegate.errors import Malformed, Unavailable
from nodegate.nodes.sources.workload import (
    LABEL_PREFIX,
    Port,
    checked_port,
    node_at,
    node_labels_of,
)
from nodegate.settings.checks import split_url
from nodegate.settings.registry import SourceSettings
from nodegate.store.consul.client import describe_error

RELIST_INTERVAL = 30.0
"""Seconds until containers are listed again without an event; network changes emit no container events."""
RECONNECT_DELAY = 1.0
"""Seconds before reconnecting to the event stream."""
REQUEST_TIMEOUT = 5.0
STOP_TIMEOUT = 600.0
"""Seconds for which a container's node is drained after a stop signal. If the container still runs by then, its node
serves again."""
_EVENTS = ("start", "kill", "die", "pause", "unpause", "destroy")
_STOP_SIGNALS = frozenset({"2", "3", "9", "15"})
"""Signals that stop a container."""
_HOST = "host"


@dataclass(frozen=True, slots=True)
class OwnContainer:
    """The container that nodegate runs in: its short id and its networks."""

    id: str
    networks: Collection[str]


class DockerSource:
    """Containers with the label `select`. `port` is their client port, `network` the network to reach them on."""

    options = ("select", "port", "network")
    reuses_addresses = True

    def __init__(self, settings: SourceSettings) -> None:
        url = split_url(settings.url)
        self._socket = url.path if not url.netloc else ""
        if not self._socket and (not url.hostname or url.port is None or url.path.strip("/")):
            raise ValueError(
                f"write docker:///run/docker.sock or docker://HOST:PORT, not {without_login(settings.url)}"
            )
        strings = {name: settings.options.get(name, "") for name in ("select", "network")}
        if invalid := [name for name, value in strings.items() if not isinstance(value, str)]:
            raise ValueError(f"`{invalid[0]}` must be a string")
        self._base = "http://docker" if self._socket else f"http://{url.netloc}"
        self._labels = [one.strip() for one in str(strings["select"] or f"{LABEL_PREFIX}kind").split(",")]
        self._port = checked_port(settings)
        self._kind = settings.kind
        self._network = str(strings["network"])
        self._reset()

    def _reset(self) -> None:
        """Discard the state from earlier events: containers may have restarted while events were missed."""
        self._stopping: dict[str, float] = {}
        self._stopped: set[str] = set()

    async def lists(self) -> AsyncGenerator[Sequence[Mapping[str, object]], None]:
        """Yield the running containers, and again after each event. Raises Unavailable with the reason."""
        connector = aiohttp.UnixConnector(self._socket) if self._socket else aiohttp.TCPConnector()
        wanted = {"type": ["container"], "event": _EVENTS, "label": self._labels}
        timeout = aiohttp.ClientTimeout(total=None, connect=REQUEST_TIMEOUT)
        try:
            async with aiohttp.ClientSession(connector=connector, timeout=timeout, trust_env=False) as client:
                own = await self._own_container(client)
                while True:
                    # Subscribe before listing, so that no container start is missed.
                    async with client.get(f"{self._base}/events", params=_filters(wanted)) as events:
                        if events.status != 200:
                            await self._raise_for_status(events)
                        self._reset()
                        yield await self._list(client, own)
                        while await self._wait_for_event(events):
                            yield await self._list(client, own)
                    await asyncio.sleep(RECONNECT_DELAY)
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise Unavailable(self._describe_error(error)) from error

    async def _list(
        self, client: aiohttp.ClientSession, own: OwnContainer | None
    ) -> Sequence[Mapping[str, object]]:
        timeout = aiohttp.ClientTimeout(total=REQUEST_TIMEOUT)
        params = _filters({"label": self._labels})
        async with client.get(f"{self._base}/containers/json", params=params, timeout=timeout) as response:
            if response.status != 200:
                await self._raise_for_status(response)
            found = await response.json()
        now = asyncio.get_running_loop().time()
        try:
            running = {one["Id"] for one in found}
            self._stopped &= running  # the engine still lists a container for a while after its `die` event
            self._stopping = {
                one: at for one, at in self._stopping.items() if one in running and now - at < STOP_TIMEOUT
            }
            return [self._node(one, own) for one in found if one["Id"] not in self._stopped]
        except (KeyError, TypeError, IndexError, AttributeError) as error:
            raise Malformed(f"{self._base} did not return a list of containers") from error

    def _node(self, container: Mapping[str, Any], own: OwnContainer | None) -> Mapping[str, object]:
        name = container["Names"][0].lstrip("/")
        labels = node_labels_of(container.get("Labels") or {})
        try:
            address = address_of(container, labels.pop("network", self._network), own)
        except ValueError as error:
            return {"id": name, "fault": str(error)}
        ports = {Port(one["PrivatePort"]) for one in container.get("Ports") or () if one["Type"] == "tcp"}
        node = node_at(name, address, ports, labels, port=self._port, kind=self._kind)
        if container["Id"] in self._stopping:
            return {**node, "intent": "drain"}
        return node

    async def _wait_for_event(self, events: aiohttp.ClientResponse) -> bool:
        """Wait for an event or the relist interval. False if the stream has ended: proxies close idle connections."""
        try:
            async with asyncio.timeout(RELIST_INTERVAL):
                line = await events.content.readline()
        except TimeoutError:
            return True
        except aiohttp.ClientPayloadError:
            return False
        if not line:
            return False
        event = json.loads(line)
        container = event["Actor"]["ID"]
        attributes = event["Actor"]["Attributes"]
        if event["Action"] == "kill" and attributes.get("signal") in _STOP_SIGNALS:
            self._stopping[container] = asyncio.get_running_loop().time()
        elif event["Action"] == "die":
            self._stopped.add(container)
        elif event["Action"] == "start":
            self._stopped.discard(container)
            self._stopping.pop(container, None)
        return True

    async def _own_container(self, client: aiohttp.ClientSession) -> OwnContainer | None:
        """The Docker container that nodegate itself runs in. None if it does not run in a container of this Docker
        engine; all containers then count as reachable."""
        name = socket.gethostname()
        if not re.fullmatch(r"[0-9a-f]{12}", name):
            return None
        timeout = aiohttp.ClientTimeout(total=REQUEST_TIMEOUT)
        async with client.get(f"{self._base}/containers/{name}/json", timeout=timeout) as response:
            if response.status != 200:
                return None
            return OwnContainer(name, tuple((await response.json())["NetworkSettings"]["Networks"]))

    async def _raise_for_status(self, response: aiohttp.ClientResponse) -> None:
        text = await response.text()
        try:
            text = json.loads(text)["message"]
        except (ValueError, KeyError, TypeError):
            text = " ".join(text[:200].split())
        raise Unavailable(f"Docker returned {response.status}: {text}")

    def _describe_error(self, error: Exception) -> str:
        cause = error.os_error if isinstance(error, aiohttp.ClientConnectorError) else error
        if isinstance(cause, PermissionError):
            return f"this user may not open {self._socket}: add it to the socket's group, or use a read-only proxy"
        return f"{self._socket or self._base}: {describe_error(error)}"


def _filters(wanted: Mapping[str, object]) -> dict[str, str]:
    return {"filters": json.dumps(wanted)}


def address_of(container: Mapping[str, Any], wanted: str, own: OwnContainer | None) -> str:
    """The IP address at which nodegate can reach `container`. Raises ValueError with the reason if there is none.

    `wanted` names the Docker network to use, with or without Compose's project prefix. If it is empty, the network must
    be one that nodegate's `own` container is in too, unless nodegate runs outside Docker.
    """
    mode = (container.get("HostConfig") or {}).get("NetworkMode") or ""
    if own is not None and mode.startswith(f"container:{own.id}"):
        return "127.0.0.1"
    reachable = None if own is None else own.networks
    networks: Mapping[str, Any] = (container.get("NetworkSettings") or {}).get("Networks") or {}
    if _HOST in networks and (reachable is None or _HOST in reachable):
        return "127.0.0.1"
    names = sorted(networks)
    if wanted:
        names = [name for name in names if name == wanted or name.endswith(f"_{wanted}")]
    elif reachable is not None:
        names = [name for name in names if name in reachable]
    addresses = (networks[name].get("IPAddress") or networks[name].get("GlobalIPv6Address") for name in names)
    if address := next(filter(None, addresses), None):
        return str(address)
    actual = _joined(networks) or "none"
    if wanted:
        raise ValueError(f"it is not in the network {wanted!r}, but in {actual}")
    if reachable is None:
        raise ValueError(f"it has no address of its own (its network: {actual})")
    raise ValueError(
        f"it is in {actual}, and this gateway in {_joined(reachable) or 'none'}: they need one in common"
    )


def _joined(names: Iterable[str]) -> str:
    return ", ".join(sorted(names))
