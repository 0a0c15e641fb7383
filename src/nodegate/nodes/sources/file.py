"""File discovery (`file:///PATH`): any list that `nodegate nodes import` reads."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Collection, Mapping, Sequence
from pathlib import Path
from urllib.parse import unquote

from nodegate.base.files.text import UnusableFile, read_text
from nodegate.base.text.redaction import without_login
from nodegate.errors import Unavailable
from nodegate.nodes.records.lists.fields import NOT_HTTP
from nodegate.nodes.records.lists.read import NodeList, read_list
from nodegate.nodes.records.node import document_of
from nodegate.settings.registry import SourceSettings

log = logging.getLogger("nodegate.sources")

POLL_INTERVAL = 0.5
"""Seconds between checks of the node list's file for changes. A changed file is read only once it has stayed the same
for this long, since it may be half written."""


class FileSource:
    options: Collection[str] = ("block",)

    def __init__(self, settings: SourceSettings) -> None:
        host, slash, path = settings.url.partition("://")[2].partition("/")
        if host not in {"", "localhost"} or not path:
            raise ValueError(f"write file:///PATH with an absolute path, not {without_login(settings.url)}")
        self._path = Path(slash + unquote(path))
        self._settings = settings
        block = settings.options.get("block", [])
        self._blocks = [str(name) for name in (block if isinstance(block, list) else [block])]
        self._last: NodeList | None = None

    async def lists(self) -> AsyncGenerator[Sequence[Mapping[str, object]], None]:
        """Yield the file's nodes. Raises Unavailable or BadDocument if it is unreadable or invalid."""
        loaded: object = None
        found: Sequence[Mapping[str, object]] = ()
        while True:
            before = await asyncio.to_thread(self._fingerprint)
            await asyncio.sleep(POLL_INTERVAL)
            if before != await asyncio.to_thread(self._fingerprint):
                continue
            if before != loaded:
                found = await asyncio.to_thread(self.read)
                loaded = before
            yield found

    def _fingerprint(self) -> tuple[int, int, int]:
        """A fingerprint that changes with the file. Raises Unavailable if the file is missing."""
        try:
            stat = self._path.stat()
        except OSError as error:
            raise Unavailable(f"cannot be read: {error.strerror}") from error
        return stat.st_mtime_ns, stat.st_size, stat.st_ino

    def read(self) -> Sequence[Mapping[str, object]]:
        """Read the file's nodes. Raises Unavailable or BadDocument if it is unreadable or invalid. Blocks."""
        try:
            text = read_text(self._path)
        except UnusableFile as error:
            raise Unavailable(str(error)) from error
        found = read_list(
            text, str(self._path), kind=self._settings.kind, pool=self._settings.pool, blocks=self._blocks
        )
        if found.ignored:
            log.warning("%s: ignored, not a field of nodes: %s", self._path, ", ".join(found.ignored))
        for note in found.notes:
            log.warning("%s", note)
        for reason in found.reasons():
            log.info("%s: %s", self._path, reason)
        self._check_losses(found)
        return tuple(document_of(node.node()) for node in found.nodes)

    def _check_losses(self, found: NodeList) -> None:
        """Raise Unavailable if the newly read list, `found`, lacks nodes and also has more unusable entries than the
        previous one. The nodes were then probably not removed on purpose, so the previous list should stay active."""
        last = self._last
        if last is not None and _unusable_upstreams(found) > _unusable_upstreams(last):
            lost = {node.node_id for node in last.nodes} - {node.node_id for node in found.nodes}
            if lost:
                raise Unavailable(f"would remove {', '.join(sorted(lost))}; {'; '.join(found.reasons())}")
        self._last = found


def _unusable_upstreams(found: NodeList) -> int:
    """The number of entries in a node list that cannot become nodes. Entries that are merely not HTTP URLs do not
    count, because such entries come and go in generated lists."""
    return sum(each.reason != NOT_HTTP for each in found.left_out)
