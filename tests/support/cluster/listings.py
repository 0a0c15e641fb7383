"""Small servers that list nodes as real ones do: the API of Kubernetes, a Docker Engine, a name server. Their responses were
recorded from real ones."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from aiohttp import web
from dns import message, rcode, rdatatype, rrset

RECORDED = Path(__file__).parents[2] / "data" / "listings"
KUBERNETES: dict[str, Any] = json.loads((RECORDED / "kubernetes.json").read_text())
DOCKER: dict[str, Any] = json.loads((RECORDED / "docker.json").read_text())
_PATH = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"


class KubernetesApi:
    """Serves the lists and watches that a test sets; `asked` has the parameters of each request, with its token."""

    def __init__(self) -> None:
        self.asked: list[dict[str, str]] = []
        self.listed: Any = KUBERNETES["list"]
        self.refusal: tuple[int, Any] | None = None
        self.may_watch = True
        self.watch: Callable[[web.StreamResponse], Awaitable[None]] = self.quiet

    @staticmethod
    async def quiet(_: web.StreamResponse) -> None:
        await asyncio.sleep(3600)

    async def answer(self, request: web.Request) -> web.StreamResponse:
        self.asked.append({**request.query, "token": request.headers.get("Authorization", "")})
        if self.refusal is not None:
            return web.json_response(self.refusal[1], status=self.refusal[0])
        if "watch" not in request.query:
            return web.json_response(self.listed)
        if not self.may_watch:
            return web.json_response(KUBERNETES["forbidden"], status=403)
        stream = web.StreamResponse()
        await stream.prepare(request)
        await self.watch(stream)
        return stream


@asynccontextmanager
async def kubernetes_api(folder: Path) -> AsyncIterator[KubernetesApi]:
    """It runs meanwhile, and `folder` has a `kubeconfig` that leads there, with the `token`."""
    api = KubernetesApi()
    app = web.Application()
    app.router.add_get(_PATH, api.answer)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    (folder / "token").write_text("first\n")
    config = {
        "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "k", "user": "u"}}],
        "clusters": [{"name": "k", "cluster": {"server": f"http://127.0.0.1:{runner.addresses[0][1]}"}}],
        "users": [{"name": "u", "user": {"tokenFile": "token"}}],
    }
    (folder / "kubeconfig").write_text(json.dumps(config))
    yield api
    await runner.cleanup()


class DockerEngine:
    """Lists `containers`, and streams the `events` that a test enqueues; "" ends the stream."""

    def __init__(self, place: Path) -> None:
        self.socket = place / "docker.sock"
        self.containers: Any = [one for one in DOCKER["list"] if one["Names"] == ["/eth-geth-1"]]
        self.events: asyncio.Queue[Any] = asyncio.Queue()
        self.filters: dict[str, Any] = {}
        self.own: dict[str, Any] | None = None
        self.status = 200

    async def list(self, request: web.Request) -> web.Response:
        self.filters["list"] = json.loads(request.query["filters"])
        return web.json_response(self.containers, status=self.status)

    async def inspect(self, _: web.Request) -> web.Response:
        if self.own is None:
            return web.json_response({"message": "No such container"}, status=404)
        return web.json_response({"NetworkSettings": {"Networks": self.own}})

    async def stream_events(self, request: web.Request) -> web.StreamResponse:
        self.filters["events"] = json.loads(request.query["filters"])
        stream = web.StreamResponse()
        await stream.prepare(request)
        while event := await self.events.get():
            await stream.write(json.dumps(event).encode() + b"\n")
        return stream


@asynccontextmanager
async def docker_engine(folder: Path) -> AsyncIterator[DockerEngine]:
    """It listens on `docker.sock` in `folder` meanwhile."""
    engine = DockerEngine(folder)
    app = web.Application()
    app.router.add_get("/containers/json", engine.list)
    app.router.add_get("/containers/{id}/json", engine.inspect)
    app.router.add_get("/events", engine.stream_events)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    await web.UnixSite(runner, engine.socket).start()
    yield engine
    await runner.cleanup()


class NameServer:
    """Answers with the records of a zone, as a Kubernetes cluster has them for a headless Service; a name that is not there
    does not exist."""

    port = 0

    def __init__(self) -> None:
        self.records: dict[tuple[str, str], list[str]] = {
            ("rpc.example.", "SRV"): [
                "0 50 8545 geth-0.example.",
                "0 50 8545 geth-1.example.",
                "5 10 9545 spare.example.",
            ],
            ("geth-0.example.", "A"): ["192.0.2.1"],
            ("geth-1.example.", "A"): ["192.0.2.2"],
            ("spare.example.", "AAAA"): ["2001:db8::3"],
        }

    async def answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while size := await reader.read(2):
            question = message.from_wire(await reader.readexactly(int.from_bytes(size)))
            (asked,) = question.question
            name = str(asked.name)
            kind = rdatatype.to_text(asked.rdtype)
            reply = message.make_response(question)
            if records := self.records.get((name, kind)):
                reply.answer.append(rrset.from_text(name, 5, "IN", kind, *records))
            elif name not in {known for known, _ in self.records}:
                reply.set_rcode(rcode.NXDOMAIN)
            data = reply.to_wire()
            writer.write(len(data).to_bytes(2) + data)
        writer.close()


@asynccontextmanager
async def name_server() -> AsyncIterator[NameServer]:
    """It listens on its `port` meanwhile."""
    names = NameServer()
    async with await asyncio.start_server(names.answer, "127.0.0.1", 0) as server:
        names.port = server.sockets[0].getsockname()[1]
        yield names
