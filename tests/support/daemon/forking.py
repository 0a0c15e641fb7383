"""A fork server: a process that has a program's modules loaded, and forks that program for each request.

The server's standard input is a Unix datagram socket for requests. It ends when the process that started it has ended. A request
is a JSON object with `arguments`, `environ` and `folder`. It comes with files: a socket that receives the process id and later the
exit code, the network namespace, standard output, standard error, and standard input if the process has any.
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
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from support.namespaces import enter_network, open_network

MAX_REQUEST_BYTES = 200_000
MAX_REPORT_BYTES = 32


def request_fork(
    server: str, arguments: Sequence[str], environ: Mapping[str, str], files: Sequence[int]
) -> socket.socket:
    """Ask the server at this path for a process in this folder and network namespace. Returns the socket for its reports."""
    request = {"arguments": list(arguments), "environ": dict(environ), "folder": os.getcwd()}
    reports, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs, open_network() as network, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as requests:
        requests.connect(server)
        socket.send_fds(requests, [json.dumps(request).encode()], [theirs.fileno(), network.fileno(), *files])
    return reports


def serve(module: str) -> None:
    """Serve requests for `python -m MODULE`. Returns only in a forked process, which is to go on as that program."""
    requests = socket.socket(fileno=os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    parent = os.pidfd_open(os.getppid())
    running: dict[int, tuple[int, int]] = {}
    events = select.poll()
    events.register(requests, select.POLLIN)
    events.register(parent, select.POLLIN)
    gc.freeze()
    while True:
        for ready, _ in events.poll():
            if ready == parent:
                os._exit(0)
            if ready in running:
                events.unregister(ready)
                pid, reports = running.pop(ready)
                _report(reports, os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
                os.close(reports)
                os.close(ready)
                continue
            request, files, _, _ = socket.recv_fds(requests, MAX_REQUEST_BYTES, 5)
            pid = os.fork()
            if pid == 0:
                requests.detach()
                _become(module, json.loads(request), files[1:])
                return
            reports, *others = files
            for number in others:
                os.close(number)
            _report(reports, pid)
            process = os.pidfd_open(pid)
            running[process] = pid, reports
            events.register(process, select.POLLIN)


def _report(reports: int, number: int) -> None:
    with suppress(OSError):  # nobody waits for it any more
        os.write(reports, str(number).encode())


def _become(module: str, request: dict[str, Any], files: list[int]) -> None:
    """Take over what a program gets from whoever starts it."""
    network, *streams = files
    enter_network(network)
    for file, number in zip(streams, (1, 2, 0), strict=False):
        os.dup2(file, number)
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))
    path = os.environ.get("PYTHONPATH")
    os.environ.clear()
    os.environ.update(request["environ"])
    time.tzset()
    os.chdir(request["folder"])
    signal.signal(signal.SIGINT, signal.default_int_handler)  # tests in the background of a shell ignore it
    if os.environ.get("PYTHONPATH") != path:  # other modules than those that are loaded here
        os.execv(sys.executable, [sys.executable, "-m", module, *request["arguments"]])
    sys.argv = [module, *request["arguments"]]
    gc.enable()


if __name__ == "__main__":
    # Become the server `python -m MODULE ARGUMENT` at the first request. Loading takes seconds, and many runs need no server.
    readable, _, _ = select.select([0, os.pidfd_open(os.getppid())], [], [])
    if 0 in readable:
        os.execv(sys.executable, [sys.executable, "-m", *sys.argv[1:]])
