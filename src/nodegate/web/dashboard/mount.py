"""The dashboard as the daemon mounts it: authentication, and behind it the pages, loaded when they are first needed."""

from __future__ import annotations

import asyncio
import importlib
import importlib.util
import logging
import secrets
import time
from collections.abc import Mapping
from contextlib import AsyncExitStack

from starlette.responses import HTMLResponse, RedirectResponse, Response
from starlette.types import ASGIApp

from nodegate.components import GatewayContext
from nodegate.errors import Unavailable
from nodegate.model.access import Role
from nodegate.web.dashboard.auth import COMMON, HOME, PREFIX, DashboardAuth, plain_page, plain_policy
from nodegate.web.dashboard.hub import Hub
from nodegate.web.dashboard.passwords import Passwords
from nodegate.web.dashboard.sessions import Sessions

log = logging.getLogger("nodegate.dashboard")

EARLY_LOAD_MIN_NODES = 2000
"""Fleet size from which the pages are loaded at startup. With this many nodes, probing leaves so little CPU that the
first viewer would wait ten seconds or more."""
EARLY_LOAD_TIMEOUT = 5.0
"""Maximum seconds that `load_early` waits."""


class Dashboard:
    """The daemon's dashboard: its login, sessions and pages. Pass its `mounts` to the admin API's `create_app` to serve
    it, and call `close` before the event loop ends."""

    def __init__(self, context: GatewayContext) -> None:
        settings = context.settings.dashboard
        self._passwords = Passwords(context.directory)
        sessions = Sessions(
            idle=settings.session_idle, max_age=settings.session_max, is_current=self._is_current
        )
        self._role_of = context.role_of
        self._hub = Hub(context, sessions, time.monotonic)
        self._auth = DashboardAuth(
            self.load,
            sessions=sessions,
            passwords=self._passwords,
            role_of=context.role_of,
            now=time.monotonic,
            max_age=settings.session_max,
            proxies=settings.trusted_proxies,
        )
        self._stack = AsyncExitStack()
        self._loading: asyncio.Task[ASGIApp] | None = None

    @property
    def mounts(self) -> Mapping[str, ASGIApp]:
        """The ASGI applications by the first segment of their paths."""
        return {"": RedirectResponse(HOME, 303), PREFIX.strip("/"): self._auth if installed() else _missing()}

    def load(self) -> asyncio.Future[ASGIApp]:
        """The pages' application. The first call starts loading NiceGUI, as does the next call after a failure."""
        if self._loading is None or (self._loading.done() and self._loading.exception() is not None):
            self._loading = asyncio.create_task(self._load(), name="load the dashboard")
        return asyncio.shield(self._loading)

    async def load_early(self, nodes: int) -> None:
        """Load the pages before the daemon starts probing, if the fleet is so large that it would be slow later."""
        if nodes >= EARLY_LOAD_MIN_NODES and installed():
            await asyncio.wait([self.load()], timeout=EARLY_LOAD_TIMEOUT)

    async def close(self) -> None:
        if self._loading is not None:
            await asyncio.wait([self._loading])
        await self._stack.aclose()

    async def _load(self) -> ASGIApp:
        # In a thread: half a second of imports would delay all probes.
        site = await asyncio.to_thread(importlib.import_module, "nodegate.web.dashboard.site")
        app: ASGIApp = await self._stack.enter_async_context(site.running(self._hub, PREFIX))
        log.info("the dashboard is loaded")
        return app

    def _is_current(self, role: Role, proof: str) -> bool:
        if self._role_of(proof) is role:
            return True
        try:
            return self._passwords.hashes().get(role) == proof
        except Unavailable:
            return False


def installed() -> bool:
    return importlib.util.find_spec("nicegui") is not None


def _missing() -> Response:
    """The page, the same for everybody, that explains how to install the dashboard."""
    nonce = secrets.token_urlsafe(16)
    headers = {**COMMON, "Content-Security-Policy": plain_policy(nonce)}
    return HTMLResponse(plain_page("missing", nonce=nonce), 501, headers)
