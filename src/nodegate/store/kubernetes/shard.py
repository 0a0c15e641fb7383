"""One ConfigMap or Secret of the registry: a cached copy, a watch, and writes by compare-and-set."""

from __future__ import annotations

import asyncio
import json
import random
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass
from typing import Any

from nodegate.base.net.backoff import Throttled
from nodegate.errors import Conflict, Malformed, NodegateError, NotFound, Refused, Unavailable
from nodegate.store.kubernetes.api import Api
from nodegate.store.kubernetes.contents import MAX_JSON_BYTES, Contents, compress, decode, to_json
from nodegate.store.kubernetes.layout import CLUSTER_LABEL, Resource, object_name

DATA_KEY = "keys.json.gz"
FILLED_ANNOTATION = "nodegate/filled"
"""The annotation that records when an empty ConfigMap or Secret first got data, as the value of its change counter. It
reveals an object that was emptied and filled again. It is not a field in the data, because older releases drop unknown
fields but preserve annotations."""
MAX_BYTES = 2**20 - 1024
"""Kubernetes allows 1 MiB of data in an object."""
MAX_BYTES_FOR_NEW_KEYS = 900 * 1024
"""The size up to which a ConfigMap or Secret accepts new keys. The rest of Kubernetes' 1 MiB is reserved for changes to
existing keys, so that a node can still be drained and an API key revoked."""
WRITE_BYTES_PER_SECOND = 2**20
"""The rate at which one gateway may write to one ConfigMap or Secret. The limit protects etcd, which keeps every
version of an object for five to ten minutes."""
MIN_WRITE_INTERVAL = 0.02
CHANGE_TIMEOUT = 10.0
"""Seconds for which a write to a ConfigMap or Secret is retried while it conflicts with other writers."""
WATCH_SECONDS = 30
"""Seconds after which a Kubernetes watch is ended and started again. This limits how long a hung watch goes
unnoticed."""
MIN_WATCH_INTERVAL = 1.0
"""Minimum seconds between the starts of two Kubernetes watches, so that watches that fail at once cause no busy
loop."""

_METADATA_ONLY = {"Accept": "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json"}


@dataclass(frozen=True, slots=True)
class _Stored:
    """A ConfigMap or Secret of the registry, as last read.

    `version` is its resourceVersion; empty if the object does not exist. `identity` is a string that changes when the
    object is replaced, or is emptied and filled again; empty while the object has no data.
    """

    version: str
    contents: Contents
    identity: str = ""


class Shard:
    """One ConfigMap or Secret of the registry, named `CLUSTER.PART`. The callback `changed` is called when the
    attribute `contents` or `error` has changed.

    Methods raise Unavailable, or Refused for a missing permission.
    """

    def __init__(
        self,
        api: Callable[[], Awaitable[Api]],
        *,
        namespace: str,
        cluster: str,
        resource: Resource,
        part: str,
        changed: Callable[[], None],
    ) -> None:
        self._api = api
        self._changed = changed
        self._name = object_name(cluster, part)
        self._labels = {CLUSTER_LABEL: cluster}
        if resource == "secrets":
            self._kind = "Secret"
            self._field = "data"
        else:
            self._kind = "ConfigMap"
            self._field = "binaryData"
        self._collection = f"/api/v1/namespaces/{namespace}/{resource}"
        self._path = f"{self._collection}/{self._name}"
        self._title = f"{self._kind} {namespace}/{self._name}"
        self._stored = _Stored("", Contents())
        self._lock = asyncio.Lock()
        self._next_write_at = 0.0
        self.error: NodegateError | None = None
        """The error with which the Kubernetes watch on this object has last failed. Any successful read resets it to
        None."""

    @property
    def contents(self) -> Contents:
        """The keys as last seen."""
        return self._stored.contents

    @property
    def identity(self) -> str:
        return self._stored.identity

    async def create(self) -> None:
        """Create the object if it is missing."""
        await self.refresh()
        if not self._stored.version:
            await self._create()

    async def refresh(self) -> None:
        """Read the object, so that `contents` has every change that was acknowledged before this call."""
        before = self._stored
        found = await self._read(before)
        # Do not overwrite newer contents that a concurrent read or write has stored while this read was waiting.
        if self._stored is before or found.contents.index > self.contents.index:
            self._accept(found)
        self.error = None

    async def change(self, edit: Callable[[Contents], Contents], *, use_reserve: bool = False) -> Contents:
        """Atomically replace the object's contents with `edit(contents)`, and return the new contents. After a conflict
        with another writer, `edit` is called again. Its errors propagate.

        Raises Refused if the result is too large. `use_reserve` lets new keys use the space that is normally kept for
        changes to existing keys.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + CHANGE_TIMEOUT
        async with self._lock:
            while loop.time() < deadline:
                await asyncio.sleep(self._next_write_at - loop.time())
                await self.refresh()
                stored = self._stored
                if (edited := edit(stored.contents)) is stored.contents:
                    return edited
                started = loop.time()
                with suppress(Conflict):
                    adds_keys = len(edited.entries) > len(stored.contents.entries)
                    await self._write(stored, edited, adds_keys=adds_keys and not use_reserve)
                    return edited
                await asyncio.sleep(random.random() * 2 * (loop.time() - started))
        raise Unavailable(f"the {self._title} is not changed: no write succeeded within {CHANGE_TIMEOUT:g} s")

    async def follow(self) -> None:
        """Keep `contents` current until cancelled. A watch starts with the current state, so no change is missed."""
        selector = {"fieldSelector": f"metadata.name={self._name}"}
        now = asyncio.get_running_loop().time
        while True:
            again_at = now() + MIN_WATCH_INTERVAL
            try:
                await self.refresh()
                api = await self._api()
                watch = api.events(self._collection, selector, WATCH_SECONDS, headers=_METADATA_ONLY)
                async with aclosing(watch):
                    async for lines in watch:
                        if _version_in(lines[-1]) != self._stored.version:
                            await self.refresh()
            except NodegateError as error:
                self.error = error
                self._changed()
            await asyncio.sleep(again_at - now())

    def _accept(self, stored: _Stored) -> None:
        before = self._stored
        self._stored = stored
        if stored.contents.index != before.contents.index:
            self._changed()

    async def _read(self, known: _Stored) -> _Stored:
        api = await self._api()
        try:
            if known.version:
                metadata = await api.request("GET", self._path, headers=_METADATA_ONLY)
                if metadata["metadata"]["resourceVersion"] == known.version:
                    return known
            document = await api.request("GET", self._path)
            data = (document.get(self._field) or {}).get(DATA_KEY)
            if not data:
                return _stored(document, Contents())
            return _stored(document, await asyncio.to_thread(decode, b64decode(data)))
        except NotFound:
            return _Stored("", Contents())
        except Malformed as error:
            raise Unavailable(f"the {self._title} cannot be read: {error}") from error
        except (KeyError, TypeError, AttributeError, ValueError) as error:
            raise Unavailable(f"{api.server} did not return the {self._title}") from error

    async def _create(self) -> Any:
        return await (await self._api()).create(self._path, "v1", self._kind, self._labels)

    async def _write(self, before: _Stored, contents: Contents, *, adds_keys: bool) -> None:
        """Write `contents` to the ConfigMap or Secret, or raise Conflict if it has changed since `before` was read.
        Raises Refused if the contents are too large; with `adds_keys`, a lower size limit applies."""
        version = before.version
        text = await asyncio.to_thread(to_json, contents)
        data = await asyncio.to_thread(compress, text)
        limit = MAX_BYTES_FOR_NEW_KEYS if adds_keys else MAX_BYTES
        if len(data) > limit or len(text) > MAX_JSON_BYTES:
            raise Refused(
                f"the {self._title} is full, so nothing was changed: {len(contents.entries)} records need "
                f"{len(data) // 1024} KiB ({len(text) // 1024} KiB uncompressed), and the limit is {limit // 1024} KiB "
                f"({MAX_JSON_BYTES // 1024} KiB); remove some, or use Consul"
            )
        if not version:
            created = await self._create()
            if (created.get(self._field) or {}).get(DATA_KEY):
                raise Conflict("another gateway has created it")
            version = created["metadata"]["resourceVersion"]
        metadata: dict[str, object] = {"resourceVersion": version}
        if not before.identity:
            metadata["annotations"] = {FILLED_ANNOTATION: str(contents.index)}
        patch = {"metadata": metadata, self._field: {DATA_KEY: b64encode(data).decode()}}
        pause = max(MIN_WRITE_INTERVAL, len(data) / WRITE_BYTES_PER_SECOND)
        started = asyncio.get_running_loop().time()
        try:
            written = await (await self._api()).patch(self._path, patch)
        except NotFound as error:
            raise Conflict("it was deleted meanwhile") from error
        except Throttled:
            raise
        except Unavailable as error:
            raise Unavailable(
                f"{error}; whether the {self._title} was changed is unknown: check before you retry"
            ) from error
        self._next_write_at = started + pause
        if contents.index >= self.contents.index:
            self._accept(_stored(written, contents))


def _stored(document: Any, contents: Contents) -> _Stored:
    metadata = document["metadata"]
    filled = (metadata.get("annotations") or {}).get(FILLED_ANNOTATION, "")
    identity = f"{metadata['uid']}/{filled}" if contents.index else ""
    return _Stored(metadata["resourceVersion"], contents, identity)


def _version_in(event: bytes) -> str | None:
    """The resourceVersion in a watch event; None for an error."""
    try:
        return str(json.loads(event)["object"]["metadata"]["resourceVersion"])
    except (ValueError, KeyError, TypeError):
        return None
