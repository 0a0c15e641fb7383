"""The engines that must agree: the reference in Python, the native guard in Python, the native guard in a real HAProxy."""

from __future__ import annotations

import re
import socket
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from importlib import resources
from pathlib import Path

from guard.reference.guard import body_line, guard
from guard.reference.guard import line_of as line_of_reference
from nodegate.haproxy.config import internals
from nodegate.haproxy.config.firewall.policies import MAX_BUFFERED_BYTES
from nodegate.haproxy.contract import samples
from nodegate.haproxy.contract.decision import CachedFor, Decision, Outcome
from nodegate.haproxy.contract.paths import GUARD, NODES, map_reference
from nodegate.haproxy.guard import library
from nodegate.haproxy.guard.library import Guard
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.runtime.binary import inspect_binary
from nodegate.model import Heights
from nodegate.policy.compiler.dry_run import GuardRequest
from nodegate.policy.compiler.pools import compile_policy
from nodegate.policy.compiler.program import guard_entries
from nodegate.policy.values import Policy
from support import TEST_TIMEOUT, free_port, until_sync
from support.dataplane.haproxies import haproxy

Headers = Sequence[tuple[str, bytes]]
PROGRAM = [resources.files("nodegate.haproxy.guard") / name for name in ("contract.lua", "guard.lua")]

HONEST: Headers = (("X-IOTA-API-Version", b"1"),)
"""The headers of a request whose head no shipped policy refuses."""


UNKNOWN = Heights()


class Reference:
    """`guard.reference`: plain Python."""

    def __init__(self, policy: Policy) -> None:
        self.policy = policy

    def body(self, body: bytes, heights: Heights = UNKNOWN) -> str:
        """The line of a request of which the body alone is known."""
        return body_line(self.policy, body, heights)

    def whole(
        self, method: str, target: bytes, headers: Headers, body: bytes, heights: Heights = UNKNOWN
    ) -> str:
        """The line of a whole request."""
        request = GuardRequest(method=method, target=target, headers=headers, body=body, heights=heights)
        return line_of_reference(guard(self.policy, request))


class Native:
    """The native guard, called from Python."""

    def __init__(self, policy: Policy | str, entries: Mapping[str, str] | None = None) -> None:
        """`policy` itself, or the name of one of those in the map `entries`."""
        name = policy if isinstance(policy, str) else policy.kind
        if entries is None:
            assert isinstance(policy, Policy)
            entries = guard_entries(policy)
        version, count = entries[name].split()
        self.guard = Guard(name, [entries[f"{name}/{version}/{number}"] for number in range(int(count))])

    def body(self, body: bytes, heights: Heights = UNKNOWN) -> str:
        """As that of the reference."""
        return line_of(self.guard.validate_body(body, heights=heights))

    def whole(
        self, method: str, target: bytes, headers: Headers, body: bytes, heights: Heights = UNKNOWN
    ) -> str:
        """As that of the reference."""
        return line_of(self.guard.validate(method, target, headers, body, heights=heights))

    def decision(self, method: str, target: bytes, headers: Headers, body: bytes) -> Decision:
        return self.guard.validate(method, target, headers, body)


def as_in_haproxy(line: str, body: bytes) -> str:
    """What HAProxy says where the reference, which has the whole body, says `line`: longer ones are read elsewhere."""
    decided = line.startswith(("no|body-size|", "no|head-size|"))
    return "large" if len(body) > MAX_BUFFERED_BYTES and not decided else line


_WORDS = {
    Outcome.PREFLIGHT: "preflight",
    Outcome.UPGRADE: "upgrade",
    Outcome.SPLIT: "split",
    Outcome.SINGLE: "split",
    Outcome.LARGE: "large",
}
_KEPT = {
    CachedFor.NOTHING: "0",
    CachedFor.HEAD: "head",
    CachedFor.CHAIN: "chain",
    CachedFor.CALLS: "calls",
    CachedFor.SOME: "0",
}


def line_of(decision: Decision) -> str:
    """The native guard's decision as the reference writes it."""
    call = decision.call
    allowed = decision.allowed
    if refusal := decision.refusal:
        return f"no|{refusal.rule}|{refusal.status}|{refusal.method or '-'}|{refusal.code}|{refusal.reason}"
    if allowed is None:
        return _WORDS[decision.outcome]
    assert allowed.rate_key.endswith(f"/{call.method}")
    assert allowed.rate_limited == any(allowed.rates)
    assert allowed.other_lane == (call.lane != "read")
    cached = _KEPT[allowed.cached_for]
    fields = (
        call.method,
        call.class_,
        call.lane,
        call.cost,
        int(allowed.idempotent),
        allowed.timeout_ms,
        cached,
    )
    word = decision.route if decision.outcome is Outcome.FAN_OUT else "ok"
    return "|".join(map(str, (word, *fields, *allowed.rates, allowed.batch_size)))


CONFIG = """
global
    default-path config
    stats socket {socket} mode 600 level admin
    .if version_atleast(3.1.1)
    tune.lua.bool-sample-conversion normal
    .endif
    lua-load {enabling} {library}
    lua-load-per-thread {lua} {map} {library} main={kind}
    nbthread 2
    tune.bufsize {buffer}
    tune.http.maxhdr 200
defaults
    mode http
    timeout connect 2s
    timeout client {timeout:.0f}s
    timeout server 10s
    option http-buffer-request
frontend guarded
    bind 127.0.0.1:{port}
    http-request set-var(txn.pool) str(main)
    http-request set-var(txn.decision) {guard}
    http-request return status 200 hdr x-policy %[lua.nodegate_policy({kind})] hdr x-line %[var(txn.decision),hex] hdr x-upgrade %[req.hdr_cnt(upgrade)]
"""


class InHAProxy:
    """The guard in the HAProxy that is installed with nodegate, with a real map and a runtime socket."""

    def __init__(self, policy: Policy, place: Path) -> None:
        self.policy = policy
        self.port = free_port()
        self.map = map_reference(GUARD)
        self.socket = place / "sock"
        self.process: subprocess.Popen[bytes] | None = None
        self._log = place / "log"
        self._config = place / "haproxy.cfg"
        self._connection: socket.socket | None = None
        (place / "maps").mkdir()
        write_map(place / map_reference(NODES), {})
        write_map(place / self.map, guard_entries(policy))
        program = place / "guard.lua"
        program.write_text("".join(part.read_text() for part in PROGRAM))
        (place / "enable.lua").write_text(internals.PROGRAM.source)
        self._config.write_text(
            CONFIG.format(
                socket=self.socket,
                timeout=TEST_TIMEOUT,
                lua=program,
                enabling=place / "enable.lua",
                guard=samples.GUARD,
                library=library.FILE,
                map=self.map,
                port=self.port,
                kind=policy.kind,
                buffer=compile_policy(policy).buffer,
            )
        )

    def start(self) -> None:
        binary = inspect_binary(haproxy("wheel"))
        with self._log.open("wb") as log:
            self.process = subprocess.Popen(
                [str(binary.path), "-db", "-f", str(self._config)],
                env=binary.full_environment(),
                stdout=log,
                stderr=log,
                cwd=self._config.parent,
            )
        until_sync(self._listens, what="HAProxy listens")

    def stop(self) -> None:
        self.close()
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def log(self) -> str:
        return self._log.read_text()

    def _listens(self) -> bool:
        assert self.process is not None
        assert self.process.poll() is None, self.log()
        try:
            socket.create_connection(("127.0.0.1", self.port), 1).close()
            self.command("show info")  # the runtime socket may be bound after the port
        except OSError:
            return False
        return True

    def body(self, body: bytes, heights: Heights = UNKNOWN) -> str:
        if heights.head is not None:
            self.set_heights(heights)
        return self.exchange("POST", b"/", HONEST, body)[1]

    def set_heights(self, heights: Heights) -> None:
        """Set the pool's heights in the guard."""
        assert self.command(wire.set_heights("main", heights)).strip() == ""

    @classmethod
    def client_of(cls, other: InHAProxy) -> InHAProxy:
        """A second client of a running engine, with a connection of its own."""
        client = cls.__new__(cls)
        client.__dict__.update(other.__dict__)
        client._connection = None
        return client

    def close(self) -> None:
        """Close this client's connection."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def exchange(
        self, method: str, target: bytes, headers: Headers, body: bytes
    ) -> tuple[dict[str, str], str]:
        """One request over the persistent connection: the response's headers and the guard's line."""
        lines = [method.encode() + b" " + target + b" HTTP/1.1"]
        lines += [name.encode() + b": " + value for name, value in headers]
        if method == "POST" and not any(name == "content-length" for name, _ in headers):
            lines.append(b"content-length: %d" % len(body))
        request = b"\r\n".join(lines) + b"\r\n\r\n" + body
        if any(
            each.state and each.cache and name.encode() in body for name, each in self.policy.methods.items()
        ):
            self.raw(request)  # in HAProxy, a state read is cacheable from its second sighting on
        return self.raw(request)

    def raw(self, request: bytes) -> tuple[dict[str, str], str]:
        """Send raw bytes. Returns the response's headers with `status`, and the line (empty if HAProxy refused)."""
        if self._connection is None:
            self._connection = socket.create_connection(("127.0.0.1", self.port), TEST_TIMEOUT)
        self._connection.sendall(request)
        received = b""
        while b"\r\n\r\n" not in received:
            received += self._more()
        status, *lines = received.partition(b"\r\n\r\n")[0].decode("latin-1").split("\r\n")
        fields = {**dict(_field(line) for line in lines), "status": status.split(" ")[1]}
        if fields["status"] != "200" or fields.get("connection") == "close":
            self.close()
        text = bytes.fromhex(fields.get("x-line", "")).decode()
        if not text:
            return fields, ""
        decision = Decision.parse(text)
        assert decision.serialize() == text
        return fields, line_of(decision)

    def _more(self) -> bytes:
        assert self._connection is not None
        received = self._connection.recv(65_536)
        assert received, self.log()
        return received

    def command(self, text: str) -> str:
        """One command on the runtime socket."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(TEST_TIMEOUT)
            connection.connect(str(self.socket))
            connection.sendall(text.encode() + b"\n")
            received = b""
            while more := connection.recv(65_536):
                received += more
        return received.decode()

    def swap(self, entries: Mapping[str, str]) -> None:
        """Replace the whole map in one transaction."""
        version = self.prepare(entries)
        assert self.command(f"commit map @{version} {self.map}").strip() == ""

    def change(self, entries: Mapping[str, str]) -> None:
        """Replace the policy, and wait until both threads obey it."""
        self.swap(entries)
        self.wait_for(entries)

    def wait_for(self, entries: Mapping[str, str]) -> None:
        """Wait until both threads obey this policy."""
        kind = self.policy.kind
        both = [entries[kind].split()[0]] * 2
        taken = re.compile(rf"policy {kind} (\w+) is active")
        until_sync(lambda: taken.findall(self.log())[-2:] == both, what="both threads took the policy over")

    def prepare(self, entries: Mapping[str, str]) -> str:
        """A prepared, not committed version of the map."""
        version = self.command(f"prepare map {self.map}").split(":")[1].strip()
        for key, value in entries.items():
            answer = self.command(f"add map @{version} {self.map} <<\n{key} {value}\n")
            assert answer.strip() == "", answer
        return version


def _field(line: str) -> tuple[str, str]:
    name, _, value = line.partition(": ")
    return name.lower(), value


def write_map(path: Path, entries: Mapping[str, str]) -> None:
    """A map file with these entries."""
    path.write_text("".join(f"{key} {value}\n" for key, value in entries.items()))


@contextmanager
def in_haproxy(policy: Policy, place: Path) -> Iterator[InHAProxy]:
    """A started HAProxy that enforces `policy`."""
    engine = InHAProxy(policy, place)
    try:
        engine.start()
        yield engine
    finally:
        engine.stop()
