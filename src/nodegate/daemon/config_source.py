"""Reloads a running gateway's nodegate.toml, and notices changes of that file and of the files that it names."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from nodegate.base.documents import load
from nodegate.base.kind_files import KindFiles, active_kind_files, kind_files_on_trial, kind_paths
from nodegate.errors import BadDocument
from nodegate.haproxy.runtime.certificate import system_ca_bundle
from nodegate.kinds import adapters
from nodegate.kinds.policies import load_policy
from nodegate.policy.check import require_valid
from nodegate.settings.sections import Settings

Digests = Mapping[Path, bytes]
"""The content hash of each file; empty for one that is unreadable."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadedConfig:
    """Settings, and the files as they were when the settings were read."""

    settings: Settings
    digests: Digests
    kind_files: KindFiles = field(default_factory=active_kind_files)


@dataclass(eq=False)
class ConfigSource:
    """The nodegate.toml of a running gateway, which can be read again for a reload.

    The callback `read` returns the file's settings, with the environment variables and options of `nodegate up`
    applied. It also activates the kind files (definitions of node kinds) that belong to these settings."""

    path: Path
    read: Callable[[], Settings]
    _hashed: dict[Path, tuple[object, bytes]] = field(default_factory=dict)

    def loaded(self, settings: Settings) -> LoadedConfig:
        """Record the current state of the files from which `settings` were just read. Blocks."""
        files = [self.path, *_policy_files(settings).values(), *haproxy_files(settings)]
        files += kind_paths(active_kind_files().folder).values()
        return LoadedConfig(settings=settings, digests=self._digests(files))

    def load(self, kinds: Mapping[str, str]) -> LoadedConfig:
        """Read and validate the configuration files again, without activating anything. `kinds` maps the running pools
        to their kinds. Blocks.

        Raises BadDocument for an invalid file. That includes an invalid policy, although a start would fall back to the
        shipped policy."""
        with kind_files_on_trial():
            return self._load(kinds)

    def _load(self, kinds: Mapping[str, str]) -> LoadedConfig:
        known = adapters()
        before = self._digests([self.path])  # hash first, so that an edit during the read is not missed
        loaded = self.loaded(self.read())
        settings = loaded.settings
        for pool, kind in kinds.items():
            if kind in known and kind not in adapters():
                message = f"is gone, but the pool {pool!r} has {kind} nodes; remove them first"
                raise BadDocument.at(f"{loaded.kind_files.folder}/{kind}.toml", message)
        kinds = {**kinds, **{node.pool: node.kind for node in settings.nodes}}
        for pool, file in _policy_files(settings).items():
            if pool_kind := settings.pool(pool).kind or kinds.get(pool):
                require_valid(load_policy(pool_kind, load(file)))
        return LoadedConfig(settings=settings, digests={**loaded.digests, **before})

    def changed(self, loaded: LoadedConfig) -> list[Path]:
        """The files whose content differs from what was `loaded`. Only those with a new timestamp are read."""
        # Ignore the system's CA bundle: package updates change it, but seldom in a way that affects a node.
        system = system_ca_bundle()
        paths = [path for path in loaded.digests if path != system]
        paths += kind_paths(loaded.kind_files.folder).values()
        return [path for path, digest in self._digests(paths).items() if digest != loaded.digests.get(path)]

    def _digests(self, paths: Iterable[Path]) -> Digests:
        return {path: self._digest(path) for path in paths}

    def _digest(self, path: Path) -> bytes:
        try:
            stat = path.stat()
            version = (stat.st_ino, stat.st_ctime_ns, stat.st_size)
            if path not in self._hashed or self._hashed[path][0] != version:
                self._hashed[path] = (version, hashlib.sha256(path.read_bytes()).digest())
        except OSError:
            return b""
        return self._hashed[path][1]


def haproxy_files(settings: Settings) -> list[Path]:
    """The files that HAProxy reads itself, and only when it starts or reloads."""
    pools = settings.pools.values()
    cluster = settings.cluster
    bundles = (system_ca_bundle(), *(pool.tls_ca for pool in pools))
    return list(filter(None, (*bundles, cluster.peers_certificate, cluster.peers_ca)))


def _policy_files(settings: Settings) -> dict[str, Path]:
    return {name: pool.policy for name, pool in settings.pools.items() if isinstance(pool.policy, Path)}
