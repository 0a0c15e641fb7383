"""The demo's environment: a lab, a gateway as a child process, and a stream of client requests."""

from __future__ import annotations

import asyncio
import json
import os
import random
import signal
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, TypeVar

import aiohttp

from nodegate.cli.demo.mailbox import Mailbox, open_mailbox
from nodegate.cli.shared.client import AdminClient
from nodegate.cli.shared.connection import find_daemon
from nodegate.cli.up import free_address
from nodegate.errors import Conflict, NodegateError, Unavailable
from nodegate.kinds import typical_request
from nodegate.lab.evm.rpc_provider import LabProvider
from nodegate.lab.load import Load, LoadOptions
from nodegate.lab.process import LabNode, LabProcess
from nodegate.model import Question, Seconds
from nodegate.views.models import NodeDetail, NodeRow, StatusDocument

T = TypeVar("T")

POLL_INTERVAL = 0.1
TIMEOUT = Seconds(120.0)
"""Deadline of every step and request. Each normally takes a few seconds at most, but the machine may be busy."""
MAX_LOAD_DURATION = Seconds(86_400.0)
MAX_LOG_LINES = 15
"""Lines of the gateway's log that an error message quotes."""
DEFAULT_PORTS = (14267, 9780, 9790)
"""The usual ports for clients, the admin API and the registration page."""
RANDOM_PORTS = range(20_000, 32_000)
"""Ports to pick from at random. They lie below Linux's ephemeral range, which outgoing connections use."""
START_ATTEMPTS = 3
REQUESTS_PER_SECOND = 100.0
CONNECTIONS = 50
"""Connections of the client load. Each is a client with a sticky session; there are enough to reach every node."""

PROVIDER = "provider"
"""Node id of the paid provider."""

NO_CACHE_HEADERS = {"Cache-Control": "no-cache"}
"""Request headers that bypass the cache, so that every request reaches a node."""

SETTINGS = """\
# The demo's gateway: probes are more frequent than in production, to keep the demo short.
# Its time limits are generous, so that a busy machine does not make the nodes look unhealthy.
[gateway]
listen = ["{clients}"]
admin = "{admin}"

[probe]
interval = 0.3
timeout = 30.0

[safety]
panic_threshold = 0.7

[pools.main]
max_latency = 30.0
tier_recovery = 1.0
"""

REGISTRATION_PAGE = """\
kind = "iri"

[mail]
server = "{mail_server}"
security = "none"

[portal]
approval = false
listen = "{listen}"
path = "/join"
public_url = "{url}"
networks = ["127.0.0.0/8"]
first_weight = 1.0
"""
"""Settings that enable the registration page, on which a volunteer adds a node. They are appended to `SETTINGS`, so the
first line continues its table `[pools.main]`. The volunteer's node starts at full weight, so that it soon gets
clients."""

SCALING = """
[pools.main.scaling]
size = {size}
start = {start}
stop = {stop}
cooldown = 1.0
replace_after = 10.0
idle_for = 10.0
timeout = 120.0
"""


@contextmanager
def demo_directory() -> Iterator[Path]:
    """A temporary directory from which HAProxy can load the guard's library. Raises Unavailable."""
    advice = "set TMPDIR to another directory"
    try:
        temporary = tempfile.TemporaryDirectory(prefix="nodegate-demo-")
    except OSError as error:
        raise Unavailable(f"cannot create a temporary directory: {error.strerror}; {advice}") from error
    with temporary as name:
        directory = Path(name)
        if os.statvfs(directory).f_flag & os.ST_NOEXEC:
            raise Unavailable(
                f"{directory.parent} is mounted with noexec, so HAProxy cannot load nodegate's library from it; {advice}"
            )
        yield directory


class DemoGateway:
    def __init__(self, directory: Path) -> None:
        self.state = directory / "state"
        self.config = directory / "nodegate.toml"
        self.log = directory / "nodegate.log"
        self.url = ""
        self._process: asyncio.subprocess.Process | None = None
        """None while nodegate is stopped on purpose."""

    @property
    def page_url(self) -> str:
        return f"{self.url}/join"

    async def start_on_free_ports(self, *, prefer_defaults: bool, mailbox: Mailbox | None = None) -> None:
        """Start the gateway for the first time, retrying on other ports if another program takes one first. A `mailbox`
        enables the registration page. Raises Conflict if every attempt finds a port taken, and Unavailable if the
        gateway fails to start."""
        for attempt in range(1, START_ATTEMPTS + 1):
            ports: Sequence[int]
            if prefer_defaults and attempt == 1:
                ports = DEFAULT_PORTS
            else:
                ports = random.sample(RANDOM_PORTS, len(DEFAULT_PORTS))
            taken: set[int] = set()
            clients, admin, page = (free_address(f"127.0.0.1:{port}", taken) for port in ports)
            self.url = f"http://{clients}"
            settings = SETTINGS.format(clients=clients, admin=admin)
            if mailbox is not None:
                settings += REGISTRATION_PAGE.format(
                    mail_server=mailbox.address, listen=page, url=self.page_url
                )
            self.config.write_text(settings, encoding="utf-8")
            try:
                return await self.start()
            except Conflict:
                if attempt == START_ATTEMPTS:
                    raise
        return None

    async def start(self) -> None:
        """Start the gateway and wait until it is healthy. Raises Conflict if a port is taken, and Unavailable if the
        gateway exits for another reason or the wait times out."""
        with self.log.open("wb") as log:
            self._process = await self._run("up", "-c", str(self.config), output=log)
        await until(
            self.status, lambda status: status.state == "ok", "the gateway to start", self.raise_if_exited
        )

    async def raise_if_exited(self) -> None:
        """If nodegate has exited by itself, raise an error with the end of its log: Conflict if a port is taken,
        otherwise Unavailable."""
        if self._process is None or (code := self._process.returncode) is None:
            return
        lines = self.log.read_text(encoding="utf-8", errors="replace").splitlines()[-MAX_LOG_LINES:]
        quoted = "".join(f"\n  {line.removeprefix('nodegate: ')}" for line in lines)
        error = Conflict if code == Conflict.exit_code else Unavailable
        raise error(f"the demo's gateway exited with code {code}{':' if lines else ''}{quoted}")

    async def kill(self) -> None:
        """SIGKILL nodegate; HAProxy keeps running."""
        await self._end(signal.SIGKILL)

    async def stop(self) -> None:
        """Stop nodegate and HAProxy, whatever state they are in."""
        await self._end(signal.SIGINT)
        await (await self._run("down", output=asyncio.subprocess.DEVNULL)).wait()

    async def restart_with(self, settings: str) -> None:
        """Append `settings` to nodegate.toml and restart nodegate while HAProxy keeps running. Raises like `start`."""
        with self.config.open("a", encoding="utf-8") as file:
            file.write(settings)
        await self._end(signal.SIGTERM)
        await self.start()

    async def _run(self, *arguments: str, output: int | IO[bytes]) -> asyncio.subprocess.Process:
        """Start `nodegate` without NODEGATE_* variables: the demo must not touch the user's real gateway."""
        environment = {name: value for name, value in os.environ.items() if not name.startswith("NODEGATE_")}
        command = [sys.executable, "-m", "nodegate", *arguments, "--state", str(self.state)]
        return await asyncio.create_subprocess_exec(
            *command,
            env=environment,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )

    async def _end(self, number: signal.Signals) -> None:
        """Send nodegate the signal `number` and wait for it to exit. Kill it if it is still running after `TIMEOUT`."""
        process = self._process
        self._process = None
        if process is None or process.returncode is not None:
            return
        process.send_signal(number)
        try:
            async with asyncio.timeout(TIMEOUT):
                await process.wait()
        except TimeoutError:
            process.kill()
            await process.wait()

    async def call_api(self, operation: Callable[[AdminClient], T]) -> T:
        """Call the admin API in a thread, so that it never blocks the client load."""

        def call() -> T:
            client = AdminClient(find_daemon(self.state, None, None, environ={}), timeout=TIMEOUT)
            return operation(client)

        return await asyncio.to_thread(call)

    async def add(self, node: LabNode, **more: object) -> None:
        record = {"id": node.id, "url": node.url, "kind": node.kind, **more}
        await self.call_api(lambda client: client.call(NodeDetail, "POST", "nodes", document=record))

    async def status(self) -> StatusDocument:
        return await self.call_api(lambda client: client.status())

    async def nodes(self) -> dict[str, NodeRow]:
        rows = await self.call_api(lambda client: client.nodes().nodes)
        return {row.id: row for row in rows}


SUBSCRIBER_COUNT = 3
SUBSCRIBE_CALL = {"jsonrpc": "2.0", "id": 1, "method": "eth_subscribe", "params": ["newHeads"]}


class Subscribers:
    def __init__(self, url: str) -> None:
        self._url = url
        self._received: list[list[int]] = [[] for _ in range(SUBSCRIBER_COUNT)]
        self._tasks: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        """Subscribe, and wait for the first block. Raises Unavailable."""
        self._tasks = [asyncio.create_task(self._listen(heights)) for heights in self._received]
        await until(self.newest, bool, "the subscribers' first block")

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def newest(self) -> int:
        """The height of the newest block that all subscribers have received. Raises Unavailable if a subscriber has
        received no block yet, or is disconnected."""
        for task in self._tasks:
            if task.done():
                raise Unavailable(
                    f"a subscriber has lost its connection: {task.exception() or 'it was closed'}"
                )
        if not all(self._received):
            raise Unavailable("a subscriber has received no block yet")
        return min(max(heights) for heights in self._received)

    def document(self) -> dict[str, list[int]]:
        """Three lists with one count per subscriber. `sent` is the number of blocks from the first that it received to
        the newest, `received` the number of notifications, and `twice` the number of duplicates."""
        known = [heights for heights in self._received if heights]
        return {
            "sent": [max(heights) - heights[0] + 1 for heights in known],
            "received": [len(heights) for heights in known],
            "twice": [len(heights) - len(set(heights)) for heights in known],
        }

    async def _listen(self, heights: list[int]) -> None:
        while not heights:  # the relay, which handles subscriptions, may still be starting
            with suppress(aiohttp.WSServerHandshakeError):
                await self._subscribe(heights)
            await asyncio.sleep(POLL_INTERVAL)

    async def _subscribe(self, heights: list[int]) -> None:
        async with aiohttp.ClientSession(trust_env=False) as session, session.ws_connect(self._url) as socket:
            await socket.send_json(SUBSCRIBE_CALL)
            async for message in socket:
                notification = message.json()
                if "error" in notification:
                    return
                if "params" in notification:
                    heights.append(int(notification["params"]["result"]["number"], 16))


@dataclass(frozen=True, slots=True, kw_only=True)
class DemoEvent:
    """One line of the demo's output. `at` is the time in seconds since the demo started. `took` is how many seconds the
    gateway needed to react, or None if no reaction was needed."""

    at: float
    chapter: str
    text: str
    took: float | None = None

    def document(self) -> dict[str, object]:
        took = None
        if self.took is not None:
            took = round(self.took, 3)
        return {"at": round(self.at, 3), "event": self.chapter, "text": self.text, "seconds": took}


@dataclass(frozen=True, slots=True, kw_only=True)
class Stage:
    lab: LabProcess
    gateway: DemoGateway
    load: Load
    request: Question
    """The request that the demo's simulated clients send to the gateway over and over."""
    began: float
    on_event: Callable[[DemoEvent], None]
    subscribers: Subscribers | None = None
    """The clients that subscribe to new blocks; None unless the nodes are EVM nodes."""
    provider: LabProvider | None = None
    """The simulated provider in front of the lab's last node; None if the story has no provider."""
    mailbox: Mailbox | None = None
    """Receives the registration page's mails. Only for IRI nodes."""

    @property
    def names(self) -> tuple[str, ...]:
        """The ids of the lab's initial nodes, such as iri-1."""
        return tuple(node.id for node in self.lab.nodes)

    def report(self, chapter: str, text: str, took: float | None = None) -> None:
        self.on_event(DemoEvent(at=time.monotonic() - self.began, chapter=chapter, text=text, took=took))

    async def until(self, poll: Callable[[], Awaitable[T]], condition: Callable[[T], bool], what: str) -> T:
        """Call `poll` until its result meets `condition`, and return that result. Fails at once if the gateway or the
        lab exits. On a timeout, raises Unavailable with `what` as the description of the wait."""
        return await until(poll, condition, what, self.gateway.raise_if_exited, self.lab.raise_if_exited)

    async def wait_for_responses(self, count: int, node: str | None = None) -> None:
        """Wait until clients have received more than `count` responses in total, or from `node`."""

        async def responses() -> int:
            report = self.load.report()
            if node is None:
                return report.ok
            return report.by_node.get(node, 0)

        await self.until(responses, lambda seen: seen > count, f"responses from {node or 'the gateway'}")

    async def node(self, name: str, condition: Callable[[NodeRow], bool], what: str) -> NodeRow:
        """Wait until the node meets `condition`; `what` describes that, as in "to recover"."""

        async def row() -> NodeRow:
            return (await self.gateway.nodes())[name]

        return await self.until(row, condition, f"{name} {what}")


async def until(
    poll: Callable[[], Awaitable[T]],
    condition: Callable[[T], bool],
    what: str,
    *checks: Callable[[], Awaitable[None]],
    within: float = TIMEOUT,
) -> T:
    """Call `poll` until its result meets `condition`, and return that result.

    A NodegateError or KeyError from `poll` counts as "not yet". The `checks` run before each poll, and their errors
    propagate. After `within` seconds, raises Unavailable with `what` as the description of the wait.
    """
    deadline = time.monotonic() + within
    while True:
        for check in checks:
            await check()
        last: object
        try:
            last = seen = await poll()
            if condition(seen):
                return seen
        except (NodegateError, KeyError) as error:
            last = error
        if time.monotonic() >= deadline:
            raise Unavailable(f"waited {within:g} s for {what}; last seen: {_describe(last)}")
        await asyncio.sleep(POLL_INTERVAL)


def _describe(seen: object) -> str:
    if isinstance(seen, StatusDocument):
        return "; ".join((seen.state, *seen.faults))
    if isinstance(seen, NodeRow):
        return "; ".join((f"{seen.id} is {seen.status}", *seen.reasons))
    if isinstance(seen, dict):
        return ", ".join(map(_describe, seen.values()))
    return str(seen)


@asynccontextmanager
async def staged(
    directory: Path,
    kind: str,
    on_event: Callable[[DemoEvent], None],
    *,
    nodes: int = 5,
    account: Mapping[str, object] | None = None,
    default_ports: bool = False,
) -> AsyncIterator[Stage]:
    """Run the simulated nodes, the gateway and the client load of a demo for the duration of the block.

    With `account` (a quota and a price), the last node is behind a simulated paid provider. With `default_ports`, the
    gateway uses its default ports if they are free. Raises NodegateError.
    """
    async with AsyncExitStack() as running:
        lab = await running.enter_async_context(
            await LabProcess.start(nodes, kind, arguments=("--interval", "1"))
        )
        provider = None
        if account is not None:
            provider = LabProvider(lab.nodes[-1].url)
            running.push_async_callback(provider.stop)
        mailbox = None
        if kind == "iri":
            mailbox = await running.enter_async_context(open_mailbox())
        gateway = DemoGateway(directory)
        running.push_async_callback(gateway.stop)
        await gateway.start_on_free_ports(prefer_defaults=default_ports, mailbox=mailbox)
        for node in lab.nodes if provider is None else lab.nodes[:-1]:
            await gateway.add(node)
        if provider is not None:
            paid = LabNode(id=PROVIDER, url=await provider.start(), kind=kind)
            await gateway.add(paid, tier=2, provider=account)
        await until(
            gateway.status,
            lambda status: sum(pool.up for pool in status.pools) == nodes and not status.changes,
            "all nodes to be in service",
            gateway.raise_if_exited,
            lab.raise_if_exited,
        )
        request = typical_request(kind)
        load = Load(
            LoadOptions(
                url=gateway.url + request.path,
                method=request.method,
                bodies=(request.body,),
                headers={**request.headers, **NO_CACHE_HEADERS},
                rate=REQUESTS_PER_SECOND,
                connections=CONNECTIONS,
                timeout=TIMEOUT,
                duration=MAX_LOAD_DURATION,
                # Recognise a successful gRPC call by its body: gRPC reports errors in trailers, which this HTTP/1.1
                # client does not read.
                expect=b"iota-node" if request.http2 else b"",
            )
        )
        await load.start()

        async def end_load() -> None:
            with suppress(NodegateError):
                await load.stop()

        running.push_async_callback(end_load)
        subscribers = None
        if kind == "evm" and provider is None:
            subscribers = Subscribers(gateway.url)
            running.push_async_callback(subscribers.stop)
            await subscribers.start()
        yield Stage(
            lab=lab,
            gateway=gateway,
            load=load,
            request=request,
            began=time.monotonic(),
            on_event=on_event,
            subscribers=subscribers,
            provider=provider,
            mailbox=mailbox,
        )


def scaled_by_the_lab(size: int, control: str) -> str:
    """Autoscaling settings, in TOML, that keep the pool at `size` healthy nodes. Simulated nodes are started and
    stopped through the lab's control API at the URL `control`."""
    provider = [sys.executable, "-m", "nodegate", "lab", "provider"]
    commands = {action: json.dumps([*provider, action, "--control", control]) for action in ("start", "stop")}
    return SCALING.format(size=size, **commands)
