"""`nodegate backup` and `restore`: save a gateway's state and configuration to one archive, and read it back."""

from __future__ import annotations

import asyncio
import json
import os
import time
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping
from contextlib import aclosing, suppress
from datetime import datetime
from pathlib import Path
from typing import Annotated

from typer import Argument, Option

from nodegate.base.documents import load
from nodegate.base.files.private import read_private
from nodegate.base.text.formats import plural
from nodegate.base.text.redaction import without_secrets
from nodegate.cli.shared.options import AsJson, JsonOptions, State
from nodegate.cli.shared.output import note
from nodegate.daemon.backup import archive, third_parties
from nodegate.daemon.backup.restrictions import MAX_LISTED, LaterRestrictions
from nodegate.daemon.clock import SteadyClock, SystemClock
from nodegate.daemon.cluster import confirmations
from nodegate.daemon.state import StateDir, default_state_dir
from nodegate.errors import BadDocument, Conflict, NodegateError, Unavailable
from nodegate.health.formats import listed
from nodegate.keys import formats as api_keys
from nodegate.model import Instant, Ownership
from nodegate.nodes.registry.make import make_client
from nodegate.settings.load import load_settings, relative_files
from nodegate.settings.registry import RegistrySettings
from nodegate.settings.sections import Settings
from nodegate.store.consul.keys import KeyValues
from nodegate.store.kubernetes.keys import KubernetesKeys

KEY_PREFIX = "nodegate/"
TRANSIENT_PREFIXES = (confirmations.PREFIX, "nodegate/recovery/")
"""Prefixes of registry keys that describe the running cluster, and would be meaningless in a backup."""
CONFIG_NAME = "nodegate.toml"

Config = Annotated[
    Path | None,
    Option(
        "--config", "-c", envvar="NODEGATE_CONFIG", metavar="FILE", help="The gateway's configuration file."
    ),
]


def backup(
    *,
    file: Annotated[Path, Argument(metavar="FILE", help="File to write, such as nodegate.tar.gz.")],
    config: Config = None,
    state: State = None,
    as_json: AsJson = False,
) -> None:
    """Back up the gateway's state and configuration to one file.

    The gateway may be running. Caches and logs are not included. The file contains secrets, so only its owner can
    read it.
    """
    directory = StateDir(state or default_state_dir(os.environ))
    directory.check_access()
    if file.absolute().is_relative_to(directory.path):
        raise BadDocument.at("FILE", f"choose a place outside the state directory {directory.path}")
    if config is None and (recorded := (read_private(directory.config) or "").strip()):
        config = Path(recorded)
    extra = {} if config is None else _config_files(config)
    registry = _registry_of(config)
    if store := _store_name(registry):
        values = asyncio.run(_read_keys(registry, KEY_PREFIX))
        encoded = {
            key: b64encode(value).decode()
            for key, value in values.items()
            if not key.startswith(TRANSIENT_PREFIXES)
        }
        extra[archive.SHARED_KEYS] = json.dumps(encoded).encode()
    manifest = archive.create(
        directory, file, extra, created=time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    )
    JsonOptions(as_json=as_json).report(
        {"file": str(file), "at": manifest.created, "files": sorted(manifest.files)},
        f"{file}: {plural(len(manifest.files), 'file')} of {directory.path}"
        + ("" if config is None else f", with {config}")
        + (f" and the cluster's keys in {store}" if store else ""),
    )


def _config_files(config: Path) -> dict[str, bytes]:
    """Read the files to back up: nodegate.toml, and the files that it refers to by a relative path. Returns each file's
    content, keyed by its name in the backup archive."""
    paths = {name: config.parent / name for name in relative_files(load(config))} | {CONFIG_NAME: config}
    try:
        return {
            f"{archive.CONFIG}/{name}": path.read_bytes() for name, path in paths.items() if path.is_file()
        }
    except OSError as error:
        raise Unavailable(f"{error.filename} cannot be read: {error.strerror}") from error


def restore(
    *,
    file: Annotated[Path, Argument(metavar="FILE", help="File written by `nodegate backup`.")],
    replace: Annotated[
        bool, Option("--replace", help="Move existing state aside, instead of refusing to restore.")
    ] = False,
    shared: Annotated[
        bool,
        Option(
            "--registry",
            "--consul",
            help="Also restore the cluster's entries that are missing from Consul or Kubernetes. Existing entries are kept.",
        ),
    ] = False,
    config: Config = None,
    state: State = None,
    as_json: AsJson = False,
) -> None:
    """Restore a backup into the state directory of a stopped gateway.

    Nothing is changed unless the backup is intact. Later revocations, tokens, passwords, bans and decisions against third
    parties are kept as far as the existing state or the cluster's registry has them; otherwise there is a warning.
    """
    directory = StateDir(state or default_state_dir(os.environ))
    aside = directory.path / time.strftime(".replaced-%Y%m%d-%H%M%S", time.gmtime())
    notes = []
    with archive.extracted(file, directory) as (manifest, root):
        if not replace:
            archive.check_vacant(directory)
        saved_config = root / archive.CONFIG / CONFIG_NAME
        has_config = saved_config.exists()
        has_keys = archive.SHARED_KEYS in manifest.files
        settings_file = config or (saved_config if has_config else None)
        if shared:
            registry = _registry_of(settings_file)
            if not has_keys or not _store_name(registry):
                raise BadDocument.at(
                    "--registry",
                    "needs a backup of a gateway on Consul or Kubernetes, and settings that name one of them",
                )
        later = LaterRestrictions(
            backup=StateDir(root / archive.STATE),
            previous=directory,
            scratch=root / ".previous",
            created=_instant_of(manifest.created),
            clock=SystemClock(),
        )
        values = _carry_over(later, root / archive.SHARED_KEYS, settings_file)
        later.warnings += _trusted_again(saved_config, config, directory)
        if shared:
            written = asyncio.run(_write_keys(registry, values))
            notes.append(f"{plural(written, 'key')} written to {_store_name(registry)}")
        elif has_keys:
            notes.append(
                "the shared registry is unchanged; if it has lost the cluster's keys, restore with --registry"
            )
        archive.install(root, directory, aside=aside)
    if has_config:
        notes.append(f"the configuration is in {directory.path / archive.RESTORED_CONFIG / CONFIG_NAME}")
    if aside.exists():
        notes.append(f"the previous state is in {aside}")
    if later.kept:
        notes.append(f"kept from after the backup: {listed(later.kept, limit=MAX_LISTED)}")
    document = {
        "state": str(directory.path),
        "at": manifest.created,
        "files": sorted(manifest.files),
        "kept": later.kept,
        "warnings": later.warnings,
    }
    if not JsonOptions(as_json=as_json).printed(document):
        note("\n".join([f"{directory.path}: restored to {manifest.created}", *notes]))
    _warn(later.warnings)


def _warn(warnings: Iterable[str]) -> None:
    for warning in warnings:
        note(f"warning: {warning}")


def _carry_over(later: LaterRestrictions, keys_file: Path, config: Path | None) -> dict[str, bytes]:
    """Apply restrictions made since the backup, such as revoked API keys, to the state that is being restored.

    `keys_file` is the backup's copy of a cluster's registry entries. If it exists, the live registry that `config`
    names is searched for restrictions too. Returns the registry entries to restore.
    """
    if not keys_file.exists():
        return asyncio.run(later.carry_over({}, {}))
    saved = {key: b64decode(value) for key, value in json.loads(keys_file.read_bytes()).items()}
    current: dict[str, bytes] = {}
    try:
        if _store_name(registry := _registry_of(config)):
            for prefix in (api_keys.PREFIX, api_keys.PLANS_PREFIX, *third_parties.PREFIXES):
                current |= asyncio.run(_read_keys(registry, prefix))
    except NodegateError as error:
        later.warnings.append(
            f"the registry cannot be read, so its revocations apply only once the gateway reaches it: {error}"
        )
    return asyncio.run(later.carry_over(saved, current))


def _trusted_again(saved: Path, config: Path | None, directory: StateDir) -> list[str]:
    """Warn about nodes and sources that the backup's nodegate.toml (`saved`) trusts, but the current one (`config`)
    marks as third-party. Returns a list with one warning, or an empty list."""
    try:
        if config is None and (recorded := (read_private(directory.config) or "").strip()):
            config = Path(recorded)
        if config is None or not saved.exists():
            return []
        before, now = (
            _distrusted(load_settings(each, {}, try_files=False, allow_removed=True))
            for each in (saved, config)
        )
    except NodegateError:
        # Skip the warning if either configuration file is invalid: that must not stop the restore.
        return []
    if names := [name for name, distrusted in now.items() if distrusted and before.get(name) is False]:
        return [
            f"the restored {CONFIG_NAME} trusts {listed(names, limit=MAX_LISTED)}, but {config} says third-party; "
            "correct it before you install it"
        ]
    return []


def _distrusted(settings: Settings) -> dict[str, bool]:
    """Map each configured node id and discovery URL to True if the settings mark it as run by a third party."""
    stated = {node.node_id: node.ownership for node in settings.nodes}
    stated |= {without_secrets(source.url): source.ownership for source in settings.sources}
    return {name: ownership is Ownership.THIRD_PARTY for name, ownership in stated.items()}


def _instant_of(text: str) -> Instant:
    """Parse a backup manifest's ISO 8601 timestamp; an invalid one gives the epoch."""
    try:
        return Instant(datetime.fromisoformat(text).timestamp())
    except ValueError:
        return Instant(0)


def _registry_of(config: Path | None) -> RegistrySettings:
    return load_settings(config, os.environ, try_files=False, allow_removed=True).registry


def _store_name(registry: RegistrySettings) -> str:
    """The name of the service that holds the registry, "Kubernetes" or "Consul". Empty if the registry is in the state
    directory."""
    if registry.kubernetes:
        return "Kubernetes"
    if registry.consul_urls:
        return "Consul"
    return ""


async def _read_keys(registry: RegistrySettings, prefix: str) -> dict[str, bytes]:
    """Read the registry's entries whose keys start with `prefix`. From Consul, this is a consistent snapshot."""
    if registry.kubernetes:
        async with aclosing(KubernetesKeys(registry, SteadyClock())) as keys:
            listing = await keys.below(prefix)
    else:
        async with make_client(registry, os.environ) as client:
            listing = await KeyValues(client).below(prefix, consistent=True)
    return {key: entry.value for key, entry in listing.entries.items()}


async def _write_keys(registry: RegistrySettings, values: Mapping[str, bytes]) -> int:
    """Write those of `values` whose keys are missing from the Consul or Kubernetes registry. Returns how many were
    written."""
    if registry.kubernetes:
        async with aclosing(KubernetesKeys(registry, SteadyClock())) as keys:
            return await keys.put_missing(values)
    written = 0
    async with make_client(registry, os.environ) as client:
        for key, value in values.items():
            with suppress(Conflict):
                await KeyValues(client).put(key, value, version=0)
                written += 1
    return written
