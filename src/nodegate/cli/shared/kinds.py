"""Selects the operator's kind files for a command."""

from __future__ import annotations

import os
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from nodegate.base.kind_files import (
    FOLDER_VARIABLE,
    KindFiles,
    active_kind_files,
    kind_folder,
    read_kind_files,
    use_kind_files,
)
from nodegate.daemon.state import StateDir, default_state_dir
from nodegate.errors import BadDocument, Fault


def use_gateway_kinds(state: Path | None) -> Path | None:
    """Use the kind files (the operator's definitions of node kinds) of the gateway whose state directory is `state`
    (None: the default directory). They are read when a command first needs a kind.
    An invalid file causes an error only in commands that need its kind. Return the path of that gateway's nodegate.toml, if
    it has one."""
    try:
        recorded = StateDir(state or default_state_dir(os.environ)).config.read_text(encoding="utf-8").strip()
    except (OSError, UnicodeDecodeError):
        recorded = ""
    config = Path(recorded) if recorded else None
    use_kind_files(partial(read_kind_files, kind_folder(config, os.environ)))
    return config


def use_config_kinds(config: Path | None, environ: Mapping[str, str]) -> None:
    """Use the kind files that belong to the nodegate.toml at `config`. Raises BadDocument with all their errors."""
    folder = kind_folder(config, environ)
    if folder is not None and environ.get(FOLDER_VARIABLE) and not os.path.isdir(folder):
        raise BadDocument.at(FOLDER_VARIABLE, f"{folder} is not a folder")
    use_checked_kinds(read_kind_files(folder))


def use_checked_kinds(files: KindFiles) -> None:
    """Activate and validate the operator's definitions of node kinds in `files`. Raises BadDocument with all errors in
    them, including errors in their firewall policies."""
    from nodegate.kinds import load_kind_file
    from nodegate.kinds.policies import load_policy
    from nodegate.policy.check import require_valid

    use_kind_files(files)
    faults: list[Fault] = []
    for kind, document in files.documents.items():
        try:
            load_kind_file(kind, document)
            require_valid(load_policy(kind))
        except BadDocument as error:
            faults += error.faults
    if faults:
        raise BadDocument(faults)


def tunnel_warnings() -> list[Fault]:
    """A warning for each setting in the active kind files that lets WebSocket traffic bypass the firewall. The files
    must be valid."""
    from nodegate.kinds.policies import load_policy
    from nodegate.policy.tunnels import ADVICE, UNCHECKED, tunnel_keys

    policies = map(load_policy, active_kind_files().documents)
    return [
        each.document.fault(key, f"{UNCHECKED}; {ADVICE}")
        for each in policies
        for key in tunnel_keys(each.policy)
    ]
