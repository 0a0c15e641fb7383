"""Kubernetes discovery (`kubernetes://NAMESPACE`): the pods behind Services, from their EndpointSlices."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import AsyncGenerator, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager
from typing import Any

from nodegate.base.text.redaction import without_login
from nodegate.errors import Malformed
from nodegate.nodes.sources.kubernetes.slices import nodes_of
from nodegate.nodes.sources.workload import LABEL_PREFIX, checked_port
from nodegate.settings.registry import SourceSettings
from nodegate.store.kubernetes.api import Api, connect

WATCH_SECONDS = 40
"""Seconds after which a Kubernetes watch is ended and all EndpointSlices are listed again. This limits how long a hung
watch goes unnoticed."""
MIN_RELIST_INTERVAL = 2.0
"""Minimum seconds between two listings of the EndpointSlices. This prevents a busy loop if watches end at once, for
example because no Role allows them."""

Slices = dict[str, Mapping[str, Any]]
"""EndpointSlices by name."""


class KubernetesSource:
    """The pods of a namespace. `select` is a label selector for their Services; `port` is a name or number.
    `kubeconfig` and `context` select a cluster other than this pod's."""

    options = ("select", "port", "kubeconfig", "context")
    reuses_addresses = True

    def __init__(self, settings: SourceSettings) -> None:
        namespace = settings.url.partition("://")[2].rstrip("/")
        if not re.fullmatch(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", namespace):
            raise ValueError(f"write kubernetes://NAMESPACE, not {without_login(settings.url)}")
        strings = {name: settings.options.get(name, "") for name in ("select", "kubeconfig", "context")}
        if invalid := [name for name, value in strings.items() if not isinstance(value, str)]:
            raise ValueError(f"`{invalid[0]}` must be a string")
        self._port = checked_port(settings)
        self._kind = settings.kind
        self._path = f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"
        self._select = str(strings["select"]) or f"{LABEL_PREFIX}kind"
        self._kubeconfig = str(strings["kubeconfig"])
        self._context = str(strings["context"])
        self._listed: Slices = {}
        self.orphans: set[object] = set()

    async def lists(self) -> AsyncGenerator[Sequence[Mapping[str, object]], None]:
        """Yield the pods after each change. Raises Unavailable and Refused with the API's message."""
        async with connect(self._kubeconfig, self._context) as api:
            while True:
                again_at = asyncio.get_running_loop().time() + MIN_RELIST_INTERVAL
                slices, version = await self._list(api)
                yield self._nodes(api, slices)
                params = {"labelSelector": self._select, "resourceVersion": version}
                async with aclosing(api.watch(self._path, params, WATCH_SECONDS)) as watch:
                    async for lines in watch:
                        if not _apply(lines, slices):
                            break
                        yield self._nodes(api, slices)
                await asyncio.sleep(again_at - asyncio.get_running_loop().time())

    def _nodes(self, api: Api, slices: Slices) -> Sequence[Mapping[str, object]]:
        """Convert the `slices` to nodes. `orphans` gets the ids of those whose Service has just disappeared: their pods
        may still run, as when the Service is recreated."""
        with _parsing(api):
            services = set(map(_service_of, slices.values()))
            dropped = (one for one in self._listed.values() if _service_of(one) not in services)
            self.orphans = {node["id"] for node in nodes_of(dropped, port=self._port, kind=self._kind)}
            self._listed = dict(slices)
            return nodes_of(slices.values(), port=self._port, kind=self._kind)

    async def _list(self, api: Api) -> tuple[Slices, str]:
        """All slices by name, and the resource version to watch from."""
        document = await api.request("GET", self._path, params={"labelSelector": self._select})
        with _parsing(api):
            slices = {one["metadata"]["name"]: one for one in document["items"]}
            return slices, document["metadata"]["resourceVersion"]


def _service_of(endpoint_slice: Mapping[str, Any]) -> object:
    return (endpoint_slice["metadata"].get("labels") or {}).get("kubernetes.io/service-name")


@contextmanager
def _parsing(api: Api) -> Iterator[None]:
    try:
        yield
    except (KeyError, TypeError, IndexError, AttributeError) as error:
        raise Malformed(f"{api.server} did not return a list of EndpointSlices") from error


def _apply(lines: Sequence[bytes], slices: Slices) -> bool:
    """Apply the watch events in `lines` to `slices`. False if a relist is needed."""
    for line in lines:
        try:
            event = json.loads(line)
        except ValueError:
            return False
        if event.get("type") not in {"ADDED", "MODIFIED", "DELETED"}:
            return False  # an error, such as 410 for a version that is too old
        name = event["object"]["metadata"]["name"]
        if event["type"] == "DELETED":
            slices.pop(name, None)
        else:
            slices[name] = event["object"]
    return True
