"""Maintains the state directory: keeps spare files for writing on a full disk, repairs or reports damaged files, and
deletes temporary files that crashes have left."""

from __future__ import annotations

import asyncio
import logging
import re
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from nodegate.base.files import kept, reserve
from nodegate.base.files.private import DAMAGED, Fingerprint, TokenFile, delete_drafts, fingerprint
from nodegate.base.files.reserve import Purpose
from nodegate.base.pace import Sleep
from nodegate.daemon.state import StateDir
from nodegate.errors import Unavailable
from nodegate.haproxy.contract.paths import GUARD, NODES, Paths
from nodegate.store.sqlite import SqliteKeys

log = logging.getLogger("nodegate.daemon")

CHECK_INTERVAL = 1.0
UPKEEP_INTERVAL = 5.0
"""Seconds between two runs of the maintenance that has to list directories, which is too costly for every check."""

COPIES = 4
"""How many spare files are preallocated for each state file that can be large. Each spare allows at least one write on
a full disk."""
SMALL_SPARES = 12
SMALL_BYTES = 3_000
"""The size of each spare file that is preallocated for writing small state files on a full disk. With the extra room
that the reserve adds, each takes one disk block."""
MIN_LARGE_BYTES = 32_768

_REBUILT = re.compile(r"(?:consensus\.json|histories\.json|shared-registry\.db)\..*")
"""Matches the damaged files that the gateway rebuilds without loss. Any other damaged file held data that only an
operator can restore."""
_TOKENS = ("token", "metrics-token")

FAULT_LIFETIME = 7 * 86_400.0
"""Seconds for which a damaged file counts as a fault. One from long ago must not impair a gateway after an upgrade."""


@dataclass(eq=False)
class DiskWatch:
    """Regularly checks and repairs one state directory. Problems appear in `faults`, and harmless findings in `notes`.
    It also checks the `databases` given to the constructor for damage, because nothing else reads them regularly."""

    state: StateDir
    paths: Paths
    tokens: Callable[[], Iterable[TokenFile]]
    databases: Sequence[SqliteKeys]
    faults: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    _upkeep_at: float = 0.0
    _fingerprints: list[Fingerprint | None] = field(default_factory=list)
    _set_aside: list[Path] = field(default_factory=list)
    _token_notes: list[str] = field(default_factory=list)

    async def run(self, sleep: Sleep) -> None:
        while True:
            faults, databases = await asyncio.to_thread(self._look, time.monotonic())
            for database in databases:
                try:
                    await database.check()
                except Unavailable as error:
                    faults.append(str(error))
            self.faults = tuple(faults)
            await sleep(CHECK_INTERVAL)

    def _look(self, now: float) -> tuple[list[str], Sequence[SqliteKeys]]:
        """Check the state directory once, repair what can be repaired, and update `notes`. Returns the faults found,
        and the databases that are due for a check. Blocks."""
        # Read the files every `UPKEEP_INTERVAL` even if they look unchanged, because a failing disk can corrupt them
        # without changing their metadata.
        must_read = self._have_files_changed() or bool(self.faults) or now >= self._upkeep_at
        faults = list(self._restore())
        if now >= self._upkeep_at:
            self._upkeep_at = now + UPKEEP_INTERVAL
            self._keep_up()
        with suppress(OSError):
            if lacking := reserve.shortage(self.state.path):
                faults.append(
                    f"the disk of {self.state.path} is full: it is out of {lacking}. "
                    "Revocations, drains and bans use a small reserve"
                )
        if must_read:
            self.state.repair_lock()
            faults += self._token_faults()
        notes = list(self._token_notes)
        for path in self._set_aside:
            with suppress(OSError):  # an operator has deleted it meanwhile
                is_fault, text = report_damaged(path, age=time.time() - path.stat().st_ctime)
                (faults if is_fault else notes).append(text)
        self.notes = tuple(notes)
        return faults, self.databases if must_read else ()

    def _token_faults(self) -> list[str]:
        """Return the problems with the admin API's token files. An empty metrics token is only a note, not a fault:
        scrapes keep working, and no command needs that file."""
        problems = {token.path: text for token in self.tokens() if (text := token.fault())}
        metrics_token = self.state.metrics_token
        is_harmless = metrics_token in problems and _is_empty_token(metrics_token)
        self._token_notes = [problems.pop(metrics_token)] if is_harmless else []
        return list(problems.values())

    def _have_files_changed(self) -> bool:
        """True if the metadata of the lock file, a token or a database may have changed since the previous call."""
        paths = [token.path for token in self.tokens()] + [database.path for database in self.databases]
        previous = self._fingerprints
        try:
            self._fingerprints = [fingerprint(path) for path in (self.state.lock, *paths)]
        except OSError:
            return True
        return self._fingerprints != previous

    def _restore(self) -> Iterator[str]:
        for path, error in kept.restore(self.state.path).items():
            if error is None:
                log.warning("%s was damaged or changed by another program, and has been rewritten", path)
            else:
                yield f"a damaged file cannot be rebuilt: {error}"

    def _keep_up(self) -> None:
        folders = (self.state.path, self.paths.directory, self.paths.map_file(NODES).parent)
        with suppress(OSError):  # a full disk is reported by another check
            self._set_aside = sorted(path for folder in folders for path in folder.glob(f"*{DAMAGED}*"))
            for folder in folders:
                delete_drafts(folder, time.time())
            reserve.refill(self.state.path, self._spare_sizes())

    def _spare_sizes(self) -> dict[Purpose, dict[str, int]]:
        paths = self.paths
        serving = (paths.config, paths.members, paths.map_file(GUARD), paths.map_file(NODES))
        return {
            Purpose.SERVING: _spares_for(serving),
            Purpose.CHANGES: _spares_for((paths.api_keys, paths.bans)),
        }


def report_damaged(path: Path, *, age: float) -> tuple[bool, str]:
    """Describe a damaged file that was moved to `path` `age` seconds ago. Returns whether it counts as a fault, and the
    message for `nodegate status`."""
    original = path.name.rpartition(DAMAGED)[0]
    if _is_empty_token(path):
        return False, f"{original} was empty, so it has a new token; you can delete {path}"
    text = f"{original} was damaged, and was moved to {path}"
    if _REBUILT.fullmatch(path.name):
        return False, f"{text}, which you can delete"
    advice = "its content is not in use; delete it once you have restored what you need"
    return age < FAULT_LIFETIME, f"{text}: {advice}"


def _is_empty_token(path: Path) -> bool:
    """Whether `path` is a blank token file, or one that was set aside. Scripts create such files as placeholders."""
    with suppress(OSError):
        return path.name.partition(DAMAGED)[0] in _TOKENS and not path.read_bytes().strip()
    return False


def _spares_for(large_files: Iterable[Path]) -> dict[str, int]:
    """The names and sizes of the spare files to preallocate for writing on a full disk: some small ones, and several
    for each of the `large_files`. The latter leave room for the file to grow by a quarter."""
    sizes = {f"small-{number}": SMALL_BYTES for number in range(SMALL_SPARES)}
    for path in large_files:
        size = MIN_LARGE_BYTES
        with suppress(FileNotFoundError):
            size = max(size, path.stat().st_size * 5 // 4)
        sizes |= {f"{path.stem}-{number}": size for number in range(COPIES)}
    return sizes
