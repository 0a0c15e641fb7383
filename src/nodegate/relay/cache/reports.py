"""Failed rechecks, which the relay's processes report to the daemon as files in the cache's directory."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

import msgspec

from nodegate.relay.cache.backend import node_id_of
from nodegate.relay.cache.calls import key_of


class Mismatch(msgspec.Struct, frozen=True, kw_only=True):
    """`node` has returned another result than a cache entry from `entry_nodes`. All are labels."""

    pool: str
    method: str
    entry_nodes: tuple[str, ...]
    node: str

    @property
    def is_retraction(self) -> bool:
        """Whether the node contradicts its own earlier result. That proves a fault, as final data cannot change."""
        return self.node in self.entry_nodes

    @property
    def text(self) -> str:
        sources = " and ".join(map(node_id_of, self.entry_nodes))
        return f"a cached result of {self.method} from {sources} differs from what {node_id_of(self.node)} returns now"


def write(directory: Path, mismatch: Mismatch) -> None:
    """Equal reports share a file, which bounds their number. Raises OSError."""
    content = msgspec.json.encode(mismatch)
    draft = directory / f"report-{os.getpid()}-{id(mismatch)}.new"
    draft.write_bytes(content)
    draft.replace(directory / f"mismatch-{key_of(content.decode())}.json")


def take(directory: Path) -> list[Mismatch]:
    """Read and delete the reports."""
    found = []
    for path in sorted(directory.glob("mismatch-*.json")):
        with suppress(OSError, ValueError):
            content = path.read_bytes()
            path.unlink()
            found.append(msgspec.json.decode(content, type=Mismatch))
    return found
