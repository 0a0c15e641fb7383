"""What the guard's map file says about the policies of the previous daemon, which may have been of another release."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from nodegate.haproxy.contract.map_files import parse_map_file


@dataclass(frozen=True, slots=True, kw_only=True)
class PreviousPolicies:
    """The content of the guard's map file at this daemon's start, which describes the previous daemon's policies."""

    entries: Mapping[str, str] = field(default_factory=dict)
    """The entries of the guard's map file, without those that hold compiled policies."""
    keyless_pools: Mapping[str, list[str]] = field(default_factory=dict)
    """By policy name, the pools that the previous daemon exempted from requiring an API key. Empty if it required no
    API keys at all."""
    written_at: int = 0
    """The file's modification time, in nanoseconds since the epoch."""

    def differs(self, name: str, keyless_pools: Sequence[str] | None, files: Iterable[Path]) -> bool:
        """Whether the policy `name` may have changed since the previous daemon loaded it. That is so if other pools are
        now exempt from API keys (`keyless_pools`), or if one of its source `files` was modified."""
        if self.keyless_pools.get(name) != (None if keyless_pools is None else sorted(keyless_pools)):
            return True
        return any(_changed_at(path) > self.written_at for path in files)


def read_previous_policies(file: Path) -> PreviousPolicies:
    """Read the guard's map file; a missing or damaged one counts as empty."""
    entries = {}
    keyless_pools = {}
    try:
        for key, text in parse_map_file(file.read_text(encoding="utf-8")).items():
            if not text.startswith("{"):
                entries[key] = text
            elif '"keyless_pools":' in text:
                keyless_pools[key.partition("/")[0]] = json.loads(text)["keyless_pools"]
        return PreviousPolicies(
            entries=entries, keyless_pools=keyless_pools, written_at=file.stat().st_mtime_ns
        )
    except (OSError, ValueError, KeyError):
        return PreviousPolicies()


def _changed_at(path: Path) -> int:
    """When a file was last changed, in nanoseconds; for a missing file, when its directory was. This uses ctime,
    because a copied file may keep an old mtime."""
    for each in (path, path.parent):
        with suppress(OSError):
            return each.stat().st_ctime_ns
    return 0
