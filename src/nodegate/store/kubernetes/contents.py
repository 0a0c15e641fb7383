"""The keys in one ConfigMap or Secret of the registry: how they are changed, and their stored format, which is gzipped
JSON. Pure."""

from __future__ import annotations

import gzip
import json
import zlib
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from nodegate.errors import Conflict, Malformed, NotFound
from nodegate.model import Instant
from nodegate.ports import Entry, version_of
from nodegate.store.recovery.store import Repair, Write

FORMAT = 1
MAX_JSON_BYTES = 64 * 2**20
"""The most JSON that one ConfigMap or Secret of the registry may hold, before compression."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Contents:
    """The keys in one ConfigMap or Secret of the registry.

    `index` is a counter that grows with every change, and is never below any key's version. It is 0 if nothing was ever
    written.
    """

    index: int = 0
    entries: Mapping[str, Entry] = field(default_factory=dict)

    def put(self, writes: Sequence[Write], now: Instant) -> Contents:
        """Return new contents with all `writes` applied. The written keys get the result's `index` as their version.
        Raises Conflict if a key does not have its expected version."""
        index = self._next_index(now)
        entries = dict(self.entries)
        for key, value, expected in writes:
            _check_version(key, entries.get(key), expected)
            entries[key] = Entry(key, value, index)
        if not writes:
            return self
        return replace(self, index=index, entries=entries)

    def delete(self, key: str, expected: int | None, now: Instant) -> Contents:
        """Delete the key if it has the `expected` version (None: any). Raises NotFound and Conflict."""
        index = self._next_index(now)
        entries = dict(self.entries)
        if key not in entries:
            raise NotFound(f"there is no {key}")
        _check_version(key, entries.pop(key), expected)
        return replace(self, index=index, entries=entries)

    def write_back(self, repairs: Iterable[Repair], now: Instant) -> Contents:
        """Return new contents with lost changes (`repairs`) applied again, skipping keys that have changed since the
        loss was detected. A restored key gets its original version back."""
        index = self._next_index(now)
        entries = dict(self.entries)
        for repair in repairs:
            if entries.get(repair.key) != repair.found:
                continue
            index = max(index, repair.stamp)
            if repair.value is None:
                del entries[repair.key]
            else:
                entries[repair.key] = Entry(repair.key, repair.value, repair.stamp)
        if entries == self.entries:
            return self
        return replace(self, index=index, entries=entries)

    def _next_index(self, now: Instant) -> int:
        # Base the counter on the time in microseconds, so that no value is used twice even if the Kubernetes object is
        # lost.
        return max(self.index + 1, int(now * 1000) * 1000)


def _check_version(key: str, entry: Entry | None, expected: int | None) -> None:
    found = version_of(entry)
    if expected not in {None, found}:
        raise Conflict(f"{key} was changed meanwhile (version {found}, not {expected}); read it again")


def to_json(contents: Contents) -> bytes:
    """Serialise the keys of one ConfigMap or Secret. A value that is valid UTF-8 is stored as text rather than base64,
    because text compresses better and an operator can read it."""
    keys = {}
    for key, entry in sorted(contents.entries.items()):
        try:
            keys[key] = [entry.version, "text", entry.value.decode()]
        except UnicodeDecodeError:
            keys[key] = [entry.version, "base64", b64encode(entry.value).decode()]
    document = {
        "format": FORMAT,
        "index": contents.index,
        "keys": keys,
        # The chart of release 0.9.0 lets its pods import from `gateways://` until they read that this is done. Their
        # outdated copies would bring deleted keys back.
        "migration": "done",
        "tombstones": {},
    }
    return json.dumps(document, separators=(",", ":")).encode()


def compress(text: bytes) -> bytes:
    return gzip.compress(text, compresslevel=4, mtime=0)


def decode(data: bytes) -> Contents:
    """Parse the gzipped JSON that a ConfigMap or Secret of the registry holds. Raises Malformed."""
    try:
        document = json.loads(zlib.decompressobj(wbits=31).decompress(data, MAX_JSON_BYTES))
        if document["format"] != FORMAT:
            raise Malformed(f"it has format {document['format']!r}, and this nodegate knows {FORMAT}")
        return Contents(
            index=int(document["index"]),
            entries={
                key: Entry(key, value.encode() if encoding == "text" else b64decode(value), int(version))
                for key, (version, encoding, value) in document["keys"].items()
            },
        )
    except (
        zlib.error,
        ValueError,
        KeyError,
        TypeError,
        AttributeError,
        OverflowError,
        RecursionError,
    ) as error:
        raise Malformed(f"it is damaged: {error!r}") from error
