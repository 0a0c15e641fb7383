"""The fork server for `nodegate`. Its one argument is the path of the relays' fork server."""

from __future__ import annotations

import atexit
import gc
import os
import sys
import threading
from collections.abc import Sequence
from importlib import import_module
from pathlib import Path
from typing import NoReturn

from nodegate import cli
from nodegate.base.files import kept
from nodegate.base.kind_files import KindFiles, active_kind_files
from nodegate.base.process import programs
from nodegate.daemon.relay_control import process as relay_process
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.static_config import build_static_config
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.guard import library
from nodegate.haproxy.runtime.store import PROGRAMS
from nodegate.kinds import adapters
from nodegate.kinds.policies import idempotent_methods, load_policy
from nodegate.kinds.probe_errors import classify
from nodegate.policy.check import require_valid
from nodegate.policy.compiler.pools import compile_policy
from nodegate.settings.sections import Settings
from nodegate.web.api.app import api_router
from support.caches import cached_programs, install_caches
from support.daemon.forking import MAX_REPORT_BYTES, request_fork, serve

LATE = (
    "anyio._backends._asyncio",
    "bs4",
    "cryptography.x509",
    "nodegate.cli.shared.detection",
    "nodegate.daemon.cluster.cluster",
    "nodegate.daemon.wiring.daemon",
    "nodegate.chains.beacon.daemon",
    "nodegate.chains.evm.cache_proofs",
    "nodegate.chains.evm.data_checks",
    "nodegate.chains.rebased.data_checks",
    "nodegate.nodes.probe.http2",
    "nodegate.nodes.registry.consul.publisher",
    "nodegate.nodes.registry.kubernetes",
    "nodegate.web.dashboard.mount",
    "nodegate.web.portal.service",
    "openstack",
    "pydantic.v1",
    "typer._adapters",
    "uvicorn.protocols.http.auto",
    "uvicorn.protocols.websockets.auto",
)
"""What commands load only when they run."""


def fork_relays(server: str) -> None:
    """Make daemons get their relay from this fork server. A gateway with a `prefix` starts its own."""

    def spawn(command: Sequence[str], *, stdin: int, log: Path) -> int:
        python, option, module, *arguments = command
        assert (python, option, module) == (sys.executable, "-m", relay_process.MODULE)
        output = programs._open_log(log)
        try:
            with request_fork(server, arguments, os.environ, (output, output, stdin)) as reports:
                return int(reports.recv(MAX_REPORT_BYTES))
        finally:
            os.close(output)

    assert relay_process.spawn_detached is programs.spawn_detached
    relay_process.spawn_detached = spawn


def exit_without_teardown(code: int) -> NoReturn:
    """Exit as Python does, but without freeing the modules, which takes ten times as long as most commands."""
    threading._shutdown()
    atexit._run_exitfuncs()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(code)


def share_shipped_kinds() -> KindFiles:
    """Let all processes without kind files use what this one derives from the shipped kinds, for as long as the result exists."""
    KindFiles.__hash__ = lambda files: len(files.documents)
    KindFiles.__eq__ = lambda files, other: (
        files is other or (isinstance(other, KindFiles) and not files.documents and not other.documents)
    )
    return active_kind_files()


def warm_caches() -> None:
    """Do once what each command or gateway would do at its start."""
    for command in cli.COMMANDS:
        cli.load(command)
    for kind in ("beacon", "evm", "iri", "rebased"):
        loaded = load_policy(kind)
        require_valid(loaded)
        idempotent_methods(kind)
        classify(kind, 200, b"{}")
        guarded = GuardedPools(names={"main": kind}, policies={kind: compile_policy(loaded.policy)})
        build_static_config(
            Settings(), ["main"], {"main": adapters()[kind].traffic}, Paths(directory=Path()), guarded
        )
    for content in (library.content(), *(lua.source.encode() for lua in PROGRAMS)):
        kept.zlib.compress(content, 1)
    for route in api_router().routes:
        route.matches({"type": "http", "method": "GET", "path": "/unknown", "headers": []})


if __name__ == "__main__":
    gc.disable()
    for module in LATE:
        import_module(module)
    install_caches()
    cached_programs().__enter__()
    shipped_kinds = share_shipped_kinds()
    warm_caches()
    fork_relays(sys.argv[1])
    serve("nodegate")
    try:
        cli.main()
    except SystemExit as end:
        if isinstance(end.code, int) and sys.argv[1:2] != ["up"]:  # a daemon's objects may hold files
            exit_without_teardown(end.code)
        raise
