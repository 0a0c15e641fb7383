"""The examples of one's own kind of node, source of nodes and alert channel: installed as their pages say, they work as
others do."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
from aiohttp import ClientSession, web

from support import free_port, until
from support.gateway import QUICK, Gateway, run

pytestmark = pytest.mark.scenario

EXAMPLES = Path(__file__).parents[3] / "examples"


@dataclass
class Declared:
    id: str
    url: str
    kind: str = "counter"


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> str:
    """PYTHONPATH of a folder that has the examples' packages."""
    target = tmp_path_factory.mktemp("installed")
    subprocess.run(
        [
            sys.executable,
            "-m",
            "pip",
            "install",
            "--quiet",
            "--disable-pip-version-check",
            "--no-deps",
            "--no-build-isolation",
            "--target",
            str(target),
            str(EXAMPLES / "node-kind"),
            str(EXAMPLES / "node-source"),
            str(EXAMPLES / "alert-channel"),
        ],
        check=True,
    )
    return os.pathsep.join(filter(None, [str(target), os.environ.get("PYTHONPATH", "")]))


async def counter(heights: list[int], branch: str = "a") -> tuple[web.AppRunner, str]:
    """A node of the kind, at the last of `heights`. It is also the service that lists it."""

    async def status(_: web.Request) -> web.Response:
        return web.json_response({"height": heights[-1], "network": "test"})

    async def number(request: web.Request) -> web.Response:
        return web.json_response(int(request.match_info["number"]))

    async def block_hash(request: web.Request) -> web.Response:
        return web.Response(text=f"{branch}{request.match_info['height']}")

    async def inventory(_: web.Request) -> web.Response:
        return web.json_response({"hosts": [{"name": "listed", "ip": "127.0.0.1"}]})

    app = web.Application()
    app.add_routes(
        [
            web.get("/status", status),
            web.get("/numbers/{number}", number),
            web.get("/reset", status),
            web.get("/inventory", inventory),
            web.get("/hashes/{height}", block_hash),
        ]
    )
    runner = web.AppRunner(app)
    await runner.setup()
    port = free_port()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    return runner, f"http://127.0.0.1:{port}"


async def test_a_plug_in_kind_is_probed_served_and_guarded_with_a_plug_in_source_and_alert_channel(
    installed: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONPATH", installed)
    runner, url = await counter([7])
    second_runner, second_url = await counter([7])
    forked_runner, forked_url = await counter([7], branch="b")
    shown = []

    async def display(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        shown.append((await reader.read()).decode())
        writer.close()

    screen = await asyncio.start_server(display, "127.0.0.1", 0)
    port = screen.sockets[0].getsockname()[1]
    wall = f'\n[alerts.channels.wall]\nkind = "display"\nurl = "tcp://127.0.0.1:{port}"\n'
    try:
        checked = await run("check", url)
        assert (checked.code, "height 7" in checked.out, "found to be counter" in checked.out) == (
            0,
            True,
            True,
        )
        place = url.removeprefix("http://")
        source = f'url = "inventory://{place}/inventory"\nport = {place.partition(":")[2]}\nkind = "counter"\npool = "found"\n'
        toml = f"{QUICK}\n[[sources]]\n{source}"
        nodes = [Declared("one", url), Declared("two", second_url), Declared("forked", forked_url)]
        async with (
            Gateway(nodes, toml=toml + wall) as gateway,
            ClientSession(gateway.url) as client,
        ):
            await gateway.until_serving("one", "listed")
            assert (await gateway.nodes())["one"]["height"] == 7
            async with client.get("/numbers/42") as response:
                assert (response.status, await response.json()) == (200, 42)
            async with client.get("/reset") as response:
                assert (response.status, response.headers["X-Nodegate-Rule"]) == (404, "path-unknown")
            assert (await gateway.cli("alerts", "test", "wall")).code == 0
            text = "info: Test of the channel wall: nothing is wrong\n"
            await until(lambda: text in shown, what="the display shows it")
            await gateway.until_out("forked", "on a minority fork")
    finally:
        screen.close()
        for each in (runner, second_runner, forked_runner):
            await each.cleanup()
