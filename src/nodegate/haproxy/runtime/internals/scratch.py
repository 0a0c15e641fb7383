"""A temporary HAProxy in which a build is tested. Its clients and its only node are sockets of this process.

An expected event counts as missing only once HAProxy has responded to many runtime commands during the wait, so that a
busy machine cannot make a good build fail. All methods block."""

from __future__ import annotations

import os
import resource
import select
import signal
import socket
import ssl
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from nodegate.haproxy.protocol.reports import summarize_errors

TIMEOUT = 10.0
"""Seconds without a response to a command, after which the trial is abandoned because the machine is too busy."""

POLL_MS = 20
MAX_POLLS = 25
"""The number of commands to which HAProxy may respond before an awaited event counts as missing."""

MAX_CPU_SECONDS = 5
"""The CPU time after which the kernel ends an HAProxy that spins."""

MAX_REPLY_BYTES = 2**20
MAX_ERROR_CHARS = 300

FOLDER = Path("/proc/self/cwd")
"""The temporary folder, as HAProxy sees it. Its real path may be too long for the sockets in a configuration."""

_ENDED_FROM_OUTSIDE = {-signal.SIGKILL, -signal.SIGTERM, -signal.SIGINT, -signal.SIGHUP}


class Failed(Exception):
    """HAProxy has crashed, or has not behaved as nodegate expects."""


class CutShort(Exception):
    """The trial was inconclusive, because the machine lacked time, memory or disk space."""


def expect(is_as_expected: object, what: str) -> None:
    """Raise Failed if `is_as_expected` is false. `what` describes the expectation, for the error message."""
    if not is_as_expected:
        raise Failed(f"expected {what}")


@dataclass(frozen=True, kw_only=True)
class Scratch:
    """A temporary HAProxy under test. Its methods raise Failed, or an OSError that `scratch_haproxy` interprets."""

    program: Path
    environment: Mapping[str, str]
    folder: Path
    runtime_path: str
    addresses: Mapping[str, tuple[str, int]]
    """By name, the addresses of the listeners `plain` and `tls`, and of the `node`."""
    node: socket.socket
    stack: ExitStack
    """The stack that closes the trial's sockets when it ends."""

    def ask(self, command: str) -> str:
        """Run a runtime command, and return its reply."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(TIMEOUT)
            connection.connect(self.runtime_path)
            connection.sendall(f"{command}\n".encode())
            with connection.makefile("rb") as reply:
                return reply.read(MAX_REPLY_BYTES).decode(errors="replace")

    def validate(self, config: str) -> None:
        """Have another process of the same build check this configuration file."""
        command = [str(self.program), "-c", "-f", config]
        try:
            done = subprocess.run(
                command,
                cwd=self.folder,
                env=self.environment,
                capture_output=True,
                timeout=TIMEOUT,
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            raise TimeoutError from error
        expect(done.returncode == 0, f"it to accept a gateway's configuration: {_errors(done.stderr)}")

    def settle(self) -> None:
        """Let HAProxy's event loop run a few times, so that it processes what it has been sent."""
        for _ in range(3):
            self.ask("show version")

    def connect(self, first_bytes: bytes = b"") -> socket.socket:
        """Connect as a client, and send these bytes."""
        client = self.stack.enter_context(socket.create_connection(self.addresses["plain"], TIMEOUT))
        client.sendall(first_bytes)
        return client

    def connect_with_tls(self) -> ssl.SSLSocket:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.folder / "certificate.pem")
        context.check_hostname = False
        client = socket.create_connection(self.addresses["tls"], TIMEOUT)
        return self.stack.enter_context(context.wrap_socket(client))

    def accept(self) -> socket.socket:
        """Take HAProxy's next connection to the node, and read its request's headers."""
        self._await(self.node)
        connection = self.stack.enter_context(self.node.accept()[0])
        self.read(connection, until=b"\r\n\r\n")
        return connection

    def read(self, connection: socket.socket, until: bytes | None = None) -> bytes:
        """Read from `connection` until the bytes `until` have arrived or, if that is None, until HAProxy closes it."""
        connection.setblocking(False)
        received = b""
        while until is None or until not in received:
            try:
                chunk = connection.recv(65_536)
            except (BlockingIOError, ssl.SSLWantReadError):
                self._await(connection)
                continue
            except (ConnectionResetError, ssl.SSLZeroReturnError):
                chunk = b""
            if not chunk:
                expect(until is None, f"{until!r} before the end of the connection")
                break
            received += chunk
            expect(len(received) < MAX_REPLY_BYTES, "a short message")
        return received

    def _await(self, connection: socket.socket) -> None:
        poll = select.poll()
        poll.register(connection, select.POLLIN)
        for _ in range(MAX_POLLS):
            if poll.poll(POLL_MS):
                return
            self.ask("show version")
        raise Failed("HAProxy has stayed silent")


@contextmanager
def scratch_haproxy(
    program: Path, environment: Mapping[str, str], files: Mapping[str, str | Path], state: Path | None
) -> Iterator[Scratch]:
    """Run HAProxy in a temporary folder with these files, among them `haproxy.cfg`. Raises Failed or CutShort.

    Each file is given as its text, or as the path that it links to. The configuration finds its sockets in the
    variables RUNTIME, PLAIN, TLS and NODE.

    - `state`: a state directory, for a system without a usable folder for temporary files."""
    with ExitStack() as stack:
        try:
            try:
                folder = _new_folder(stack, files, None)
            except OSError:
                folder = _new_folder(stack, files, state)
            scratch, process = _start(stack, program, environment, folder)
        except OSError as error:
            raise CutShort(f"it cannot be prepared: {error.strerror or error}") from error
        try:
            yield scratch
            expect(scratch.ask("show version"), "HAProxy to keep running")
        except TimeoutError as error:
            raise CutShort("the machine is too busy") from error
        except (Failed, OSError) as error:
            raise _verdict(process, error, scratch.folder / "output") from error


def _new_folder(stack: ExitStack, files: Mapping[str, str | Path], parent: Path | None) -> Path:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="trial-", dir=parent)))
    for name, content in files.items():
        file = folder / name
        file.parent.mkdir(exist_ok=True)
        if isinstance(content, Path):
            file.symlink_to(content)
        else:
            file.write_text(content, encoding="utf-8")
    return folder


def _start(
    stack: ExitStack, program: Path, environment: Mapping[str, str], folder: Path
) -> tuple[Scratch, subprocess.Popen[bytes]]:
    program = program.absolute()
    # A service manager must not take this HAProxy's notifications for those of the real one.
    environment = {
        name: value for name, value in (os.environ | environment).items() if name != "NOTIFY_SOCKET"
    }
    node = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    # Reach the socket through /proc: a socket's path has at most 107 bytes, which a long TMPDIR would exceed.
    handle = os.open(folder, os.O_RDONLY)
    stack.callback(os.close, handle)
    runtime_path = f"/proc/self/fd/{handle}/runtime"
    # HAProxy inherits bound sockets, so no port can be taken meanwhile, and a client need not wait for the start.
    with (
        socket.create_server(runtime_path, family=socket.AF_UNIX) as runtime,
        socket.create_server(("127.0.0.1", 0)) as plain,
        socket.create_server(("127.0.0.1", 0)) as tls,
        (folder / "output").open("wb") as output,
    ):
        inherited = {"RUNTIME": runtime.fileno(), "PLAIN": plain.fileno(), "TLS": tls.fileno()}
        addresses = {"plain": plain.getsockname(), "tls": tls.getsockname(), "node": node.getsockname()}
        variables = {name: f"fd@{descriptor}" for name, descriptor in inherited.items()}
        process = subprocess.Popen(
            [program, "-db", "-f", "haproxy.cfg"],
            cwd=folder,
            env={**environment, **variables, "NODE": "{}:{}".format(*addresses["node"])},
            pass_fds=tuple(inherited.values()),
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    stack.callback(_end, process)
    with suppress(OSError):
        resource.prlimit(process.pid, resource.RLIMIT_CORE, (0, 0))
        resource.prlimit(process.pid, resource.RLIMIT_CPU, (MAX_CPU_SECONDS, 2 * MAX_CPU_SECONDS))
    return Scratch(
        program=program,
        environment=environment,
        folder=folder,
        runtime_path=runtime_path,
        addresses=addresses,
        node=node,
        stack=stack,
    ), process


def _end(process: subprocess.Popen[bytes]) -> None:
    # The whole group is killed, because the program may be a script that has started HAProxy.
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def _verdict(process: subprocess.Popen[bytes], error: Exception, output: Path) -> Failed | CutShort:
    """Decide whether the build or the machine is to blame for an exercise's error."""
    with suppress(subprocess.TimeoutExpired):
        process.wait(POLL_MS / 1000)
    if process.returncode in _ENDED_FROM_OUTSIDE:
        return CutShort("HAProxy was killed")
    if process.returncode is not None:
        return Failed(f"HAProxy exited with {process.returncode}: {_errors(output.read_bytes())}")
    if isinstance(error, Failed | ConnectionError | ssl.SSLError):
        return Failed(str(error))
    return CutShort(str(error))


def _errors(output: bytes) -> str:
    return summarize_errors(output.decode(errors="replace"))[:MAX_ERROR_CHARS]
