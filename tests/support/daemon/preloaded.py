"""A program for `starting.py`: it has nodegate's modules loaded, and forks a `nodegate` for each request that it gets.

It is given the number of a socket. A request is a JSON object with `arguments`, `environ` and `folder`, and comes with
files: a socket that receives the process id and later its exit code, the network namespace,
standard output, standard error, and standard input if the process has any.
"""

from __future__ import annotations

import gc
import json
import os
import select
import signal
import socket
import sys
import time
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any

from nodegate.cli import COMMANDS, main, module_of
from nodegate.common.settings import Settings
from nodegate.core.policy.check import require_valid
from nodegate.enforcement.compiler import compile_policy
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.static_config import build_static_config
from nodegate.haproxy.contract.paths import Paths
from nodegate.nodes.kinds import adapters
from nodegate.nodes.kinds.policies import load_policy
from nodegate.web.api.app import api_router
from support.namespaces import enter_network

LONGEST = 200_000
"""Bytes of a request: mostly the environment."""
LATE = (
    "bs4",
    "cryptography.x509",
    "nodegate.cli.common.detection",
    "nodegate.gateway.cluster.cluster",
    "nodegate.gateway.wiring.daemon",
    "nodegate.nodes.registry.consul.publisher",
    "nodegate.nodes.registry.kubernetes.registry",
    "nodegate.web.dashboard.mount",
    "nodegate.web.portal.service",
    "openstack",
    "pydantic.v1",
    "uvicorn.protocols.http.auto",
    "uvicorn.protocols.websockets.auto",
)
"""What commands load only when they run."""


def serve(requests: socket.socket) -> None:
    """Until the other end closes. Returns in a forked process as well, which is to go on as `nodegate`."""
    running: dict[int, tuple[int, int]] = {}
    events = select.poll()
    events.register(requests, select.POLLIN)
    while True:
        for ready, _ in events.poll():
            if ready in running:
                events.unregister(ready)
                pid, reports = running.pop(ready)
                status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
                with suppress(OSError):  # nobody waits for it any more
                    os.write(reports, str(status).encode())
                os.close(reports)
                os.close(ready)
                continue
            request, files, _, _ = socket.recv_fds(requests, LONGEST, 5)
            if not request:
                sys.exit()
            pid = os.fork()
            if pid == 0:
                requests.detach()
                become(json.loads(request), files)
                return
            reports, *others = files
            for number in others:
                os.close(number)
            os.write(reports, str(pid).encode())
            process = os.pidfd_open(pid)
            running[process] = pid, reports
            events.register(process, select.POLLIN)


def become(request: dict[str, Any], files: list[int]) -> None:
    """Take over what a program gets from whoever starts it."""
    enter_network(files.pop(1))
    for file, number in zip(files[1:], (1, 2, 0), strict=False):
        os.dup2(file, number)
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))
    path = os.environ.get("PYTHONPATH")
    os.environ.clear()
    os.environ.update(request["environ"])
    time.tzset()
    os.chdir(request["folder"])
    signal.signal(signal.SIGINT, signal.default_int_handler)  # tests in the background of a shell ignore it
    if os.environ.get("PYTHONPATH") != path:  # other modules than those that are loaded here
        os.execv(sys.executable, [sys.executable, "-m", "nodegate", *request["arguments"]])
    sys.argv = ["nodegate", *request["arguments"]]


def warm_caches() -> None:
    """Do once what each gateway would do at its start."""
    for kind in ("beacon", "evm", "iri", "rebased"):
        loaded = load_policy(kind)
        require_valid(loaded)
        guarded = GuardedPools(names={"main": kind}, policies={kind: compile_policy(loaded.policy)})
        build_static_config(
            Settings(), ["main"], {"main": adapters()[kind].traffic}, Paths(directory=Path()), guarded
        )
    for route in api_router().routes:
        route.matches({"type": "http", "method": "GET", "path": "/unknown", "headers": []})


if __name__ == "__main__":
    for module in (*map(module_of, COMMANDS), *LATE):
        import_module(module)
    warm_caches()
    gc.freeze()
    serve(socket.socket(fileno=int(sys.argv[1])))
    main()
