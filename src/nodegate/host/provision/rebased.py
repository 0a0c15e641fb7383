"""IOTA Rebased: where its files are published, and how a new node starts from a formal snapshot. Pure.

The sources are `setups/fullnode` and `docs/content/operator/common/snapshots.mdx` in the repository iotaledger/iota.
"""

from __future__ import annotations

from dataclasses import dataclass

import yaml

CONFIG = "config/fullnode.yaml"
TOOL = "iota-tool"
RELEASES = "https://github.com/iotaledger/iota/releases"
RELEASE_FILES = frozenset(("iota-node", TOOL, "fullnode.yaml", "genesis.blob", "migration.blob"))
"""The names of the files that the downloads of a `Release` supply."""

_PRUNING = "authority-store-pruning-config"
_KEEP_ALL = dict.fromkeys(("num-epochs-to-retain", "num-epochs-to-retain-for-checkpoints"), 2**64 - 1)

START_SCRIPT = """\
#!/bin/sh
# Written by `nodegate provision`. Restores the latest snapshot if the node has no database, then starts the node.
set -eu
tool=$1 network=$2 database=$3 genesis=$4
shift 4
if [ ! -e "$database/live" ]; then
    # In a folder of its own, so that the node never opens an interrupted or unverified restore.
    # The tool continues an interrupted restore from the other files there, and writes `live` last.
    work=$database/nodegate-restore
    rm -rf -- "$work/live"
    mkdir -p -- "$work"
    echo "restoring the latest $network snapshot; the node starts afterwards"
    "$tool" download-formal-snapshot --latest --genesis "$genesis" --network "$network" --path "$work" \\
        --verify normal --no-sign-request --verbose
    mv -T -- "$work/live" "$database/live"
    rm -rf -- "$work"
fi
exec "$@"
"""
"""A script that restores a snapshot if the node has no database, and then executes the node. It is the unit's main
process, because as `ExecStartPre` it would block `systemctl start` for the whole download."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Release:
    """A release of the node for one network and CPU. `version` is its tag, with or without the leading `v`."""

    network: str
    version: str
    architecture: str

    def toml(self) -> str:
        """Generate the fleet file's TOML for this release: keys to append to `[node]`, then its `[[downloads]]`.

        The checksums of the downloads are left empty."""
        tag = f"v{self.version.removeprefix('v')}"
        lines = [f'snapshot = "{self.network}"               # for all history, write archive = true instead']
        blobs = ["genesis.blob"]
        if self.network == "mainnet":
            blobs.append("migration.blob")
        else:
            lines.append(f'files = {{"{CONFIG}" = "fullnode.yaml", "config/genesis.blob" = "genesis.blob"}}')
        lines += _download(
            f"{RELEASES}/download/{tag}/iota-{tag}-linux-{self.architecture}.tgz",
            f'extract = ["iota-node", "{TOOL}"]',
        )
        lines += _download(
            f"https://raw.githubusercontent.com/iotaledger/iota/{tag}/setups/fullnode/fullnode-{self.network}.yaml",
            'name = "fullnode.yaml"',
        )
        for blob in blobs:
            lines += _download(f"https://dbfiles.{self.network}.iota.cafe/{blob}")
        return "\n".join(lines)


def _download(url: str, *more: str) -> list[str]:
    return ["", "[[downloads]]", f'url = "{url}"', 'sha256 = ""', *more]


def without_pruning(config: str) -> str | None:
    """Turn off the pruning of checkpoints, objects and indexes in a fullnode.yaml. Returns None if it is invalid."""
    try:
        document = yaml.safe_load(config)
        pruning = {**(document.get(_PRUNING) or {}), **_KEEP_ALL}
    except (yaml.YAMLError, AttributeError, TypeError, ValueError):
        return None
    pruning.pop("num-epochs-to-retain-for-indexes", None)
    return yaml.safe_dump(document | {_PRUNING: pruning}, sort_keys=False)


def restore_paths(config: str) -> tuple[str, str] | None:
    """The database and the genesis file that a fullnode.yaml names; None unless it names both."""
    try:
        document = yaml.safe_load(config)
        paths = document["db-path"], document["genesis"]["genesis-file-location"]
    except (yaml.YAMLError, KeyError, TypeError, ValueError):
        return None
    if all(isinstance(path, str) and path and path.isprintable() for path in paths):
        return paths
    return None
