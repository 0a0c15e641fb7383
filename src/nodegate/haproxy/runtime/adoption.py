"""Refuses a live upgrade from a release that is too old for one."""

from __future__ import annotations

import shlex
from pathlib import Path

from nodegate import __version__
from nodegate.errors import Unsafe
from nodegate.haproxy.config.releases import PRECEDING_RELEASE, is_config_too_old
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.alive import is_listening
from nodegate.haproxy.runtime.store import read_text


def require_adoptable(state: Path, *, is_service: bool) -> None:
    """Raise Unsafe, with the command that stops it, if an HAProxy that is too old runs on the state directory `state`.
    `is_service` says whether systemd runs it. Changes nothing."""
    paths = Paths(directory=state.absolute() / "haproxy")
    # The saved configuration is always that of the running HAProxy. It is read second, because an HAProxy that is just
    # starting replaces an old one before it listens.
    if is_listening(paths.master_socket) and is_config_too_old(read_text(paths.config) or ""):
        stop = shlex.join(["nodegate", "down", "--state", str(state.absolute())])
        if is_service:
            stop = "sudo systemctl stop nodegate nodegate-haproxy"
        raise Unsafe(
            f"the running HAProxy belongs to a nodegate older than {PRECEDING_RELEASE}, and {__version__} cannot "
            "take it over. It keeps serving, and nothing has changed. Stop the gateway, and then start it again:\n"
            f"  {stop}"
        )
