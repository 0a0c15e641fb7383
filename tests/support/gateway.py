"""`nodegate up` in a child process, with a state directory, ports and an HAProxy of its own."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from tempfile import TemporaryFile
from typing import IO, Any, Protocol, Self

import aiohttp
import psutil

from nodegate.lab.lab import Lab, LabOptions
from nodegate.lab.load import Load, LoadOptions, LoadReport
from nodegate.model import Seconds
from support import TEST_TIMEOUT, free_port, is_running, remove_folder, state_folder, until, until_sync
from support.certificates import unrelated_authority
from support.daemon.starting import Started, start

QUICK = """
[probe]
interval = 0.25
timeout = 5.0

[pools.main]
"""
"""The shipped settings, apart from the probes' timing: changes are noticed sooner, and a busy machine fails no probe. Text that is
appended belongs to the pool."""

STEADY = QUICK.replace("0.25", "1.0")
"""For a test that mostly waits for something other than a probe. Meanwhile, probes are most of its cost."""

ROUND_ROBIN = QUICK + "affinity = false\n"
"""For tests in which one client must reach every node."""

UNPROBED = "getNodeAPIConfiguration"
"""A command that clients may send and probes never do: what a lab node counts of it came from clients."""

ONE_REQUEST: dict[str, Any] = {
    "connections": 1,
    "requests": 1,
    "rate": None,
    "bodies": (json.dumps({"command": UNPROBED}).encode(),),
    "expect": b"maxRequestsList",
}

POLL_INTERVAL = 0.15
"""Seconds between calls of the admin API during a wait. Each takes milliseconds of CPU on both sides."""

API_PACE = 0.1
COMMAND_PACE = 0.5
"""Least seconds between equal reads of the admin API, and between equal commands, once a test repeats them in a loop."""
UNPACED_REPEATS = 4

NODEGATE = (sys.executable, "-m", "nodegate")

TRUSTING = 'kind = "{kind}"\n[client]\ntrusted = ["127.0.0.0/8"]\n'
"""The shipped policy with its whole guard, but without limits for the addresses that tests ask from."""


class Declared(Protocol):
    """A node as a lab or a test has it."""

    @property
    def id(self) -> str: ...
    @property
    def url(self) -> str: ...
    @property
    def kind(self) -> str: ...


@dataclass(frozen=True)
class Said:
    """How a command ended, and what it said."""

    code: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        return json.loads(self.out)


async def run(
    *arguments: str, environ: Mapping[str, str] | None = None, stdin: str = "", within: float = TEST_TIMEOUT
) -> Said:
    """One `nodegate` command line from start to end, with `stdin` on its standard input."""
    with TemporaryFile() as asked, TemporaryFile() as out, TemporaryFile() as err:
        asked.write(stdin.encode())
        asked.seek(0)
        process = await start(*arguments, environ=environ, stdin=asked, stdout=out, stderr=err)
        try:
            async with asyncio.timeout(within):
                code = await process.wait()
        except TimeoutError:
            process.kill()
            await process.wait()
            raise AssertionError(f"{arguments} does not end: {_text(out)} {_text(err)}") from None
        return Said(code, _text(out), _text(err))


def _text(file: IO[bytes]) -> str:
    file.seek(0)
    return file.read().decode()


def declared(nodes: Iterable[Declared], pool: str = "main") -> str:
    """The nodes as tables of nodegate.toml."""
    return "".join(
        f'\n[[nodes]]\nid = "{node.id}"\nkind = "{node.kind}"\nurl = "{node.url}"\npool = "{pool}"\n'
        for node in nodes
    )


class _Pace:
    """Slows down a loop that repeats one call. At the default pace of `until`, it would take a large part of a core."""

    def __init__(self, interval: float) -> None:
        self._interval = interval
        self._due: dict[object, float] = {}

    async def wait(self, call: object) -> None:
        now = time.monotonic()
        due = max(self._due.get(call, 0.0), now - UNPACED_REPEATS * self._interval)
        self._due[call] = due + self._interval
        if due > now:
            await asyncio.sleep(due - now)


def processes_with(text: str) -> list[psutil.Process]:
    """The living processes with this text in their command line. `psutil.process_iter` takes several times as long."""
    found = []
    for pid in psutil.pids():
        with suppress(OSError, psutil.NoSuchProcess), open(f"/proc/{pid}/cmdline", "rb", buffering=0) as file:
            if os.fsencode(text) in file.read() and is_running(pid):
                found.append(psutil.Process(pid))
    return found


class Gateway:
    """One gateway. Use it as an async context manager: whatever happens, nothing of it is left afterwards.

    `nodes` are declared in its nodegate.toml behind `toml`. With `start=False` nothing runs yet. Without a
    `listen` the file's addresses count. `policy` is a document over the shipped policy of pool `main`. `trusted`
    exempts the tests' addresses from the limits and the head cache.
    """

    def __init__(
        self,
        nodes: Iterable[Declared] = (),
        *,
        toml: str = QUICK,
        start: bool = True,
        tls: bool = False,
        policy: str | None = None,
        trusted: bool = False,
    ) -> None:
        self.home = state_folder("ngs-")
        self.state = self.home / "s"
        self.config = self.home / "nodegate.toml"
        if policy is not None:
            (self.home / "policy.toml").write_text(policy)
            toml = toml.replace("[pools.main]\n", '[pools.main]\npolicy = "policy.toml"\n')
        nodes = list(nodes)
        if len(nodes) > 1 and any(
            getattr(node, "has_own_chain", False) for node in nodes
        ):  # they would count as forks
            toml = toml.replace("[pools.main]\n", '[pools.main]\nchecks = "none"\n')
        self.config.write_text(toml + declared(nodes))
        self.listen = f"127.0.0.1:{free_port()}"
        self.admin = f"127.0.0.1:{free_port()}"
        self.url = f"{'https' if tls else 'http'}://{self.listen}"
        self.process: asyncio.subprocess.Process | Started | None = None
        self.options: tuple[str, ...] = ()  # further ones of `nodegate up`
        self.system_cas = self.home / "system-ca.pem"
        self.system_cas.write_text(unrelated_authority())
        self.prefix: tuple[str, ...] = ()  # what stands before the program, such as `ip netns exec NAME`
        self.waits_to_join = (
            False  # as in production; otherwise the first gateway of a cluster is ready at once
        )
        self._log = self.home / "log"
        self._start = start
        self._trusted = trusted
        self._api_pace = _Pace(API_PACE)
        self._command_pace = _Pace(COMMAND_PACE)

    async def __aenter__(self) -> Self:
        try:
            if self._start:
                await self.start()
        except BaseException as error:
            await self.__aexit__(type(error))
            raise
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is not None:
            print(self.log)
        if self.process is not None and self.process.returncode is None:
            with suppress(ProcessLookupError):
                self.process.kill()
            await self.process.wait()
        for haproxy in self.haproxies():
            with suppress(psutil.NoSuchProcess):
                haproxy.kill()
        await remove_folder(self.home)

    # The process

    @property
    def command(self) -> tuple[str, ...]:
        """The options of `nodegate up`."""
        return (
            *("up", "--config", str(self.config), "--state", str(self.state), "--admin", self.admin),
            *(("--listen", self.listen) if self.listen else ()),
            *self.options,
        )

    @property
    def log(self) -> str:
        """All that its nodegates have said so far."""
        return self._log.read_text() if self._log.exists() else ""

    @property
    def alive(self) -> bool:
        return self.process is not None and self.process.returncode is None

    async def start(self, *, ready: bool = True) -> None:
        """`nodegate up`; with `ready` wait for /readyz."""
        if self._trusted and not self.state.exists():
            policies = self.state / "policies"
            policies.mkdir(parents=True, mode=0o700)
            for kind in ("iri", "evm", "hornet", "rebased", "beacon"):
                (policies / f"{kind}.toml").write_text(TRUSTING.format(kind=kind))
        command = (*self.command, "--verbose")  # tests look for changes to HAProxy in the log
        is_clustered = self.config.exists() and b"[registry]" in self.config.read_bytes()
        environ = {"NODEGATE_CLUSTER__JOIN_WAIT": "0"} if is_clustered and not self.waits_to_join else {}
        environ["SSL_CERT_FILE"] = str(self.system_cas)
        with self._log.open("ab") as log:
            if self.prefix:
                self.process = await asyncio.create_subprocess_exec(
                    *self.prefix,
                    *NODEGATE,
                    *command,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    env=os.environ | environ,
                )
            else:
                self.process = await start(*command, stdout=log, stderr=log, environ=environ)
        if ready:
            await until(self._ready_or_ended, what="the gateway is ready", every=POLL_INTERVAL)
            assert self.alive, self.log

    async def _ready_or_ended(self) -> bool:
        return not self.alive or await self.readyz() == 200

    async def ended(self) -> int:
        """The exit code, once nodegate has ended."""
        assert self.process is not None
        async with asyncio.timeout(TEST_TIMEOUT):
            return await self.process.wait()

    async def signal(self, number: signal.Signals) -> int:
        assert self.process is not None
        self.process.send_signal(number)
        return await self.ended()

    async def kill(self) -> int:
        """SIGKILL for nodegate alone."""
        return await self.signal(signal.SIGKILL)

    async def terminate(self) -> int:
        """SIGTERM, as a service manager sends it."""
        return await self.signal(signal.SIGTERM)

    async def interrupt(self) -> int:
        """SIGINT, as Ctrl-C sends it."""
        return await self.signal(signal.SIGINT)

    async def restart(self) -> None:
        """SIGTERM and a new start."""
        await self.terminate()
        await self.start()

    async def down(self) -> Said:
        """`nodegate down`."""
        return await self.cli("down")

    async def cli(self, *arguments: str, stdin: str = "") -> Said:
        """A command for this gateway."""
        await self._command_pace.wait(arguments)
        return await run(*arguments, "--state", str(self.state), stdin=stdin)

    # HAProxy

    def haproxies(self) -> list[psutil.Process]:
        """Master and workers of this gateway's HAProxy, masters first."""
        found = processes_with(f"\0{self.state / 'haproxy' / 'haproxy.cfg'}\0")
        pids = {process.pid for process in found}
        return sorted(found, key=lambda process: _parent(process) in pids)

    @property
    def haproxy_pids(self) -> list[int]:
        return [process.pid for process in self.haproxies()]

    def kill_haproxy(self) -> None:
        """SIGKILL for master and workers; they are gone when this returns."""
        doomed = self.haproxies()
        for process in doomed:
            with suppress(psutil.NoSuchProcess):  # a worker ends when its master is gone
                process.kill()
        until_sync(lambda: not any(is_running(process.pid) for process in doomed), what="HAProxy is dead")

    # The admin API

    @property
    def token(self) -> str:
        return (self.state / "token").read_text().strip()

    async def api(self, method: str, path: str, document: object = None, *, expect: int | None = None) -> Any:
        """One call with the token of the state directory; the document it answers with."""
        if method == "GET":
            await self._api_pace.wait(path)
        headers = {"Authorization": f"Bearer {self.token}"}
        async with (
            aiohttp.ClientSession(headers=headers) as session,
            session.request(method, f"http://{self.admin}{path}", json=document) as response,
        ):
            body = await response.read()
            good = response.status == expect if expect else response.status < 300
            assert good, f"{method} {path}: {response.status} {body!r}"
            return json.loads(body) if body else None

    async def metrics(self) -> str:
        await self._api_pace.wait("/metrics")
        headers = {"Authorization": f"Bearer {self.token}"}
        async with aiohttp.request("GET", f"http://{self.admin}/metrics", headers=headers) as response:
            return await response.text()

    async def readyz(self) -> int | None:
        """The status of /readyz, None while nobody answers."""
        try:
            async with (
                aiohttp.ClientSession() as session,
                session.get(f"http://{self.admin}/readyz") as response,
            ):
                return response.status
        except aiohttp.ClientError:
            return None

    async def nodes(self) -> dict[str, dict[str, Any]]:
        """The rows of `nodegate nodes list --json`, by id."""
        return {row["id"]: row for row in (await self.api("GET", "/api/v1/nodes"))["nodes"]}

    async def status(self) -> dict[str, Any]:
        document: dict[str, Any] = await self.api("GET", "/api/v1/status")
        return document

    async def plan(self) -> dict[str, Any]:
        document: dict[str, Any] = await self.api("GET", "/api/v1/plan")
        return document

    async def intend(self, node: str, intent: str) -> None:
        """`nodes drain` and `nodes serve`."""
        await self.api("PATCH", f"/api/v1/nodes/{node}?wait=60", {"intent": intent})

    async def until_node(
        self,
        node: str,
        condition: Callable[[dict[str, Any]], object],
        what: str,
        within: float = TEST_TIMEOUT,
    ) -> dict[str, Any]:
        """The node's row, once `condition` holds of it."""
        row: dict[str, Any] = {}

        async def holds() -> bool:
            row.clear()
            row.update((await self.nodes()).get(node, {}))
            return bool(row and condition(row))

        try:
            await until(holds, within=within, every=POLL_INTERVAL)
        except AssertionError:
            raise AssertionError(f"not within {within} s: {node} {what}; it is {row}") from None
        return row

    async def until_history(self, *nodes: str, pool: str = "main", lane: str = "history") -> None:
        """Wait until these nodes alone are in the lane, by default that for what others have pruned."""

        async def holds() -> bool:
            details = [await self.api("GET", f"/api/v1/nodes/{name}") for name in await self.nodes()]
            places = {
                (detail["id"], server["backend"])
                for detail in details
                for server in detail["servers"]
                if server["state"] == "ready"
            }
            return {name for name, backend in places if backend == f"pool_{pool}:{lane}"} == set(nodes)

        await until(holds, what=f"{nodes} are asked for what is old", every=POLL_INTERVAL)

    async def until_serving(self, *nodes: str, within: float = TEST_TIMEOUT) -> None:
        """All these nodes are up and get requests."""
        for node in nodes:
            await self.until_node(
                node, lambda row: row["status"] == "up" and row["serving"], "is up and serves", within
            )

    async def until_out(self, node: str, why: str = "", within: float = TEST_TIMEOUT) -> dict[str, Any]:
        """The node is down and gets no more requests, and the words `why` are in the reasons: where a busy machine lets
        probes fail, it may be out for that before."""

        def is_out(row: dict[str, Any]) -> bool:
            return row["status"] == "down" and row["serving"] is False and why in "; ".join(row["reasons"])

        return await self.until_node(node, is_out, f"is down and out: {why}", within)

    async def until_removed(self, node: str, within: float = TEST_TIMEOUT) -> None:
        """The node is no longer in the gateway's list."""

        async def holds() -> bool:
            return node not in await self.nodes()

        await until(holds, within=within, what=f"{node} is removed", every=POLL_INTERVAL)

    async def until_status(
        self, condition: Callable[[dict[str, Any]], object], what: str, within: float = TEST_TIMEOUT
    ) -> dict[str, Any]:
        """The status document, once `condition` holds of it."""
        document: dict[str, Any] = {}

        async def holds() -> bool:
            document.clear()
            document.update(await self.status())
            return bool(condition(document))

        try:
            await until(holds, within=within, every=POLL_INTERVAL)
        except AssertionError:
            raise AssertionError(f"not within {within} s: {what}; status is {document}") from None
        return document

    async def until_fault(self, *words: str) -> dict[str, Any]:
        """The status document, once one of its faults has all these words. A busy machine may bring others."""
        return await self.until_status(
            lambda status: any(all(word in fault for word in words) for fault in status["faults"]),
            f"reports {words}",
        )

    # Clients

    def load(self, **options: Any) -> Load:
        """A modest stream of requests, from enough clients to reach every node and to stay within the shipped limits."""
        chosen: dict[str, Any] = {"url": self.url, "connections": 30, "rate": 75.0, "expect": b'"appName"'}
        return Load(LoadOptions(**(chosen | options)))


async def poll(condition: Callable[[], Any], what: str = "", within: float = TEST_TIMEOUT) -> Any:
    """`until`, for a condition that sends requests to a gateway."""
    return await until(condition, what=what, within=within, every=POLL_INTERVAL)


async def flowing(load: Load, count: int = 40) -> None:
    """Wait until `count` further requests are answered."""
    goal = load.report().ok + count
    await until(lambda: load.report().ok >= goal, what="the stream of requests goes on")


async def restart_counts(load: Load) -> LoadReport:
    """Return the report so far and reset it, so that the next one has no request that was in flight to an ejected node."""
    await flowing(load, 2 * load.options.connections)
    return load.restart_counts()


async def served_by(load: Load, *nodes: str) -> None:
    """Wait until each of these nodes has answered a further request."""
    before = dict(load.report().by_node)

    def all_have() -> bool:
        now = load.report().by_node
        return all(now.get(node, 0) > before.get(node, 0) for node in nodes)

    await until(all_have, what=f"{nodes} answer requests")


def unharmed(report: LoadReport) -> None:
    """Requests were made, and not one failed."""
    assert report.ok > 0
    assert report.failures == 0, report.document()


def quick_lab(**options: Any) -> Lab:
    """A lab in this process whose network moves fast enough for a test."""
    return Lab(LabOptions(**{"interval": Seconds(0.3), "spread": Seconds(0.05), **options}))


def calm_lab(**options: Any) -> Lab:
    """A lab for wallets, which refer to what they sent: after three milestones that is old, and nodes take long."""
    return quick_lab(interval=Seconds(20), **options)


def ids(nodes: Sequence[Declared]) -> list[str]:
    return [node.id for node in nodes]


def _parent(process: psutil.Process) -> int | None:
    with suppress(psutil.NoSuchProcess):
        return process.ppid()
    return None
