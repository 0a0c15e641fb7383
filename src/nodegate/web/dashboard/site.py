"""The pages as a NiceGUI application. Importing this module loads NiceGUI, which takes half a second and 40 MB."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from importlib import import_module
from pathlib import Path

import nicegui.run
from fastapi import FastAPI, Request
from nicegui import Client, app, ui
from starlette.types import ASGIApp

from nodegate.model.access import Role
from nodegate.web.dashboard.auth import SESSION
from nodegate.web.dashboard.files import Files, ScriptNonces, preload
from nodegate.web.dashboard.frame import PAGES, Build, open_page
from nodegate.web.dashboard.hub import Hub
from nodegate.web.dashboard.pages import key, node
from nodegate.web.dashboard.sessions import INTERNAL_PROOF

log = logging.getLogger("nodegate.dashboard")

PRELOADED_PAGES = ("/", "/nodes")
"""Pages that are built in advance; together they use all elements and files."""
PRELOAD_TIMEOUT = 1.0
"""Seconds that the first viewer waits for preloading: a gateway busy with 10,000 nodes needs most of a minute."""
BUILD_TIMEOUT = 60.0
"""Seconds to build a page. With NiceGUI's default of three, a gateway on a busy machine would return an error."""
RECONNECT_TIMEOUT = 25.0
"""Seconds for which a page without a connection is kept, as when a phone changes its network."""


@asynccontextmanager
async def running(hub: Hub, prefix: str) -> AsyncIterator[ASGIApp]:
    """The pages under `prefix` as one ASGI application, for the duration of the context."""
    for path, title in (*PAGES, ("/add", "Add a node"), ("/search", "Search")):
        name = path.strip("/") or "overview"
        _add(hub, path, title, import_module(f"nodegate.web.dashboard.pages.{name}").build)
    _add(hub, "/nodes/{node_id}", "", node.build)
    _add(hub, "/keys/{name}", "", key.build)
    app.add_middleware(ScriptNonces)
    app.config.socket_io_js_transports = ["websocket"]
    # With any other start method, NiceGUI's process pool starts a 6 MB helper process, although no page uses the pool.
    nicegui.run.process_pool_start_method = "fork"
    host = FastAPI(openapi_url=None, docs_url=None, redoc_url=None)
    ui.run_with(
        host,
        mount_path=prefix,
        title="nodegate",
        dark=None,
        language="en-US",
        tailwind=False,
        binding_refresh_interval=None,
        reconnect_timeout=RECONNECT_TIMEOUT,
        message_history_length=50,
        gzip_middleware_factory=None,
        show_welcome_message=False,
        favicon=Path(__file__).parent / "assets" / "favicon.svg",
    )
    async with host.router.lifespan_context(host):
        files = Files(host)
        preparing = asyncio.create_task(_preload(hub, files, prefix), name="prepare the dashboard")
        tasks = (preparing, asyncio.create_task(hub.run(), name="dashboard"))
        try:
            await asyncio.wait([preparing], timeout=PRELOAD_TIMEOUT)
            yield files
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


async def _preload(hub: Hub, files: ASGIApp, prefix: str) -> None:
    """Build the first pages in advance, with a temporary session."""
    sessions = hub.sessions
    now = hub.now()
    viewer = sessions.begin(Role.VIEWER, INTERNAL_PROOF, now)
    try:
        await preload(files, [f"{prefix}{path}" for path in PRELOADED_PAGES], viewer)
    except Exception:  # the pages work without preloading, only more slowly
        log.exception("the dashboard's pages could not be prepared because of an internal error")
    finally:
        sessions.end(viewer)
        for client in list(Client.instances.values()):
            # Delete only the NiceGUI page instances that preloading has created, not those of real users.
            if client.request.scope.get(SESSION) == viewer:
                client.delete()


def _add(hub: Hub, path: str, title: str, build: Build) -> None:
    @ui.page(path, title=f"{title} · nodegate", response_timeout=BUILD_TIMEOUT)
    async def show(client: Client, request: Request) -> None:
        name = title or next(iter(request.path_params.values()))  # the node's id or the key's name
        await open_page(hub, client, request, name, path.partition("/{")[0], build)
