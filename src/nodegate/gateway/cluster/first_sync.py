"""The first sync with the cluster. A gateway that has never had the cluster's state is not ready, and serves no client.

A file in the state directory records the first sync, so that later starts do not depend on the registry."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path

from nodegate.common.errors import NodegateError, Unavailable
from nodegate.common.settings import RegistrySettings
from nodegate.common.systemfile.private import read_private, write_private
from nodegate.gateway.cluster.membership import MEMBERS_FILE
from nodegate.nodes.registry.make import CACHE_FILE, REPLICATED_FILE, SQLITE_FILE

log = logging.getLogger("nodegate.cluster")

FILE = "cluster-sync.json"
FORMAT = 1
RETRY_INTERVAL = 0.5

Fetch = Callable[[], Awaitable[None]]
"""Reads the cluster's state and applies it here. Raises NodegateError if a part is missing."""


class FirstSync:
    """Tracks whether this gateway has ever received the cluster's state.

    The attribute `done` is True if it has, from the type of registry that is configured now. `has_moved` is True if it
    has not, but has served clients with another registry before."""

    def __init__(self, directory: Path, registry: RegistrySettings) -> None:
        self._file = directory / FILE
        if registry.is_replicated:
            self._type = "gateways"
        elif registry.consul_urls:
            self._type = "consul"
        else:
            self._type = "kubernetes"
        self._error = "it has not been read yet"
        try:
            text = read_private(self._file)
            if text is None:
                self.done = _has_old_copy(directory, self._type)
            else:
                self.done = self._is_done(text)
        except Unavailable:
            text = None
            self.done = False
        self.has_moved = not self.done and _has_served(directory, text)

    @property
    def fault(self) -> str | None:
        if self.done:
            return None
        return f"this gateway serves no clients without the cluster's state: {self._error}"

    async def attempt(self, fetch: Fetch) -> None:
        """Try once to get the cluster's state with `fetch`, and record a success on disk. Does nothing if this gateway
        has had the state before."""
        if self.done:
            return
        try:
            await fetch()
        except NodegateError as error:
            if str(error) != self._error:
                log.warning("waiting for the cluster's state: %s", error)
            self._error = str(error)
        else:
            await self.finish()

    async def follow(self, fetch: Fetch) -> None:
        while not self.done:
            await self.attempt(fetch)
            await asyncio.sleep(RETRY_INTERVAL)
        await asyncio.Event().wait()

    async def finish(self) -> None:
        self.done = True
        await self.save()

    async def save(self) -> None:
        """Record on disk whether the first sync is done. Call this before the registry's cache and the member list
        are written. Otherwise a new gateway would look like a synced one from a release that kept no such record."""
        document = {"format": FORMAT, "registry": self._type, "done": self.done}
        try:
            await asyncio.to_thread(write_private, self._file, json.dumps(document) + "\n")
        except Unavailable as error:
            log.error("%s", error)

    def _is_done(self, text: str) -> bool:
        try:
            document = json.loads(text)
            return document["registry"] == self._type and document["done"] is True
        except (ValueError, KeyError, TypeError):
            return False


def _has_served(directory: Path, text: str | None) -> bool:
    """Whether the gateway has served from any registry before. `text` is the content of the file that records its first
    sync. If that file is missing (None), the registries' files in `directory` decide."""
    if text is None:
        return any((directory / name).exists() for name in (SQLITE_FILE, REPLICATED_FILE, CACHE_FILE))
    try:
        return json.loads(text)["done"] is True
    except (ValueError, KeyError, TypeError):
        return False


def _has_old_copy(directory: Path, registry: str) -> bool:
    """Whether the state directory belongs to a cluster member of an older release, which did not record its first sync.
    Such a directory has a member list, and a local copy of the registry."""
    copy = {"gateways": REPLICATED_FILE, "consul": CACHE_FILE}.get(registry)
    return copy is not None and (directory / copy).exists() and (directory / MEMBERS_FILE).exists()
