"""The first sync with the cluster. A gateway that has never had the cluster's state is not ready, and serves no client.

A file in the state directory records the first sync, so that later starts do not depend on the registry."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path

from nodegate.base.files.private import read_private, write_private
from nodegate.errors import NodegateError, Unavailable
from nodegate.nodes.registry.make import CACHE_FILE, REPLICATED_FILE, SQLITE_FILE
from nodegate.settings.registry import RegistrySettings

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
        self._type = "consul" if registry.consul_urls else "kubernetes"
        self._error = "it has not been read yet"
        synced = synced_registry(directory)
        self.done = synced == self._type
        if synced is None:
            files = (SQLITE_FILE, REPLICATED_FILE, CACHE_FILE)
            self.has_moved = any((directory / name).exists() for name in files)
        else:
            self.has_moved = bool(synced) and not self.done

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
        are written. Otherwise a migration would take a new gateway for a synced one that has no such record."""
        document = {"format": FORMAT, "registry": self._type, "done": self.done}
        try:
            await asyncio.to_thread(write_private, self._file, json.dumps(document) + "\n")
        except Unavailable as error:
            log.error("%s", error)


def synced_registry(directory: Path) -> str | None:
    """The type of registry from which the gateway has received its cluster's state. Empty if it has not, or if the
    record is damaged; None without a readable record."""
    try:
        if (text := read_private(directory / FILE)) is None:
            return None
        document = json.loads(text)
        return str(document["registry"]) if document["done"] is True else ""
    except Unavailable:
        return None
    except (ValueError, KeyError, TypeError):
        return ""
