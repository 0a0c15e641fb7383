"""Serves NiceGUI's files, compressed once and cached in memory, because they never change within one version."""

from __future__ import annotations

import asyncio
import gzip
import re
from collections.abc import Iterable
from urllib.parse import quote, unquote

from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from nodegate.web.dashboard.auth import FILES, NONCE, PRELOAD, SESSION

ASSET_CACHE_CONTROL = "public, max-age=31536000, immutable"
"""Cache-Control of files whose path has their version in it."""
MIN_COMPRESS_BYTES = 500
"""Smaller files are not worth compressing."""
MAX_FILE_BYTES = 4_000_000
"""Size limit of a cached file; the largest one that a page loads has 1.1 MB."""
PAGE_GZIP_LEVEL = 4
"""Compression level for pages, which are compressed at each request; files are compressed once at the highest level."""
MAX_FILES = 256
"""Maximum files in the cache; a page loads about forty."""
COMPRESSIBLE_TYPES = ("text/", "application/json", "application/javascript", "image/svg")


class Files:
    """Caches files in memory; `app` serves each one the first time."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app
        self._cache: dict[tuple[str, bool], Response] = {}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one of NiceGUI's static files from the cache. Pass any other request on to the wrapped application."""
        if scope["type"] != "http" or not scope["path"].startswith(FILES):
            await self._app(scope, receive, send)
            return
        key = scope["path"], _accepts_gzip(scope)
        response = self._cache.get(key) or await self._fetch(*key)
        if (
            response.status_code == 200
            and len(self._cache) < MAX_FILES
            and len(response.body) <= MAX_FILE_BYTES
        ):
            self._cache[key] = response
        await response(scope, receive, send)

    async def _fetch(self, path: str, gzipped: bool) -> Response:
        """Fetch a static file from NiceGUI with an internal request, and compress it if `gzipped`. The browser's own
        request is not used, because a disconnect would leave a truncated file in the cache."""
        status, headers, content = await _get(self._app, quote(path))
        headers.pop("content-length", None)
        if status == 200:
            headers |= {"cache-control": ASSET_CACHE_CONTROL, "vary": "Accept-Encoding"}
            if (
                gzipped
                and len(content) >= MIN_COMPRESS_BYTES
                and headers.get("content-type", "").startswith(COMPRESSIBLE_TYPES)
            ):
                content = await asyncio.to_thread(gzip.compress, content, 9, mtime=0)
                headers["content-encoding"] = "gzip"
        return Response(content, status, headers)


async def _get(app: ASGIApp, url: str, *, encoding: str = "identity") -> tuple[int, dict[str, str], bytes]:
    """Call `app` with a GET request that accepts `encoding`. Returns the response's status, headers and body."""
    path, _, query = url.partition("?")
    scope = {
        "type": "http",
        "asgi": {"version": "3.0"},
        "http_version": "1.1",
        "method": "GET",
        "scheme": "http",
        "path": unquote(path),
        "raw_path": path.encode(),
        "root_path": "",
        "query_string": query.encode(),
        "headers": [(b"host", b"localhost"), (b"accept-encoding", encoding.encode())],
        "client": ("127.0.0.1", 0),
        "server": ("localhost", 80),
    }
    received = asyncio.Queue[Message]()
    received.put_nowait({"type": "http.request"})
    sent: list[Message] = []

    async def send(message: Message) -> None:
        sent.append(message)
        if message["type"] == "http.response.body" and not message.get("more_body"):
            received.put_nowait({"type": "http.disconnect"})

    await app(scope, received.get, send)
    start, *parts = sent
    headers = dict(Headers(raw=start.get("headers", [])))
    return start["status"], headers, b"".join(part.get("body", b"") for part in parts)


class ScriptNonces:
    """Adds the page's nonce to its script tags, and compresses the page. Only NiceGUI's own template can have script tags:
    it escapes `<` in all other text."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Rewrite pages, and pass everything else on."""
        nonce = scope.get(NONCE)
        if scope["type"] != "http" or nonce is None:
            await self._app(scope, receive, send)
            return
        start: Message | None = None
        body = bytearray()

        async def take(message: Message) -> None:
            nonlocal start
            headers = Headers(raw=message.get("headers", []))
            if headers.get("content-type", "").startswith("text/html"):
                start = message
            elif start is None:
                await send(message)
            else:
                body.extend(message.get("body", b""))
                if not message.get("more_body", False):
                    content = bytes(body).replace(b"<script", b'<script nonce="' + nonce.encode() + b'"')
                    fresh = MutableHeaders(scope=start)
                    if _accepts_gzip(scope):
                        content = gzip.compress(content, PAGE_GZIP_LEVEL, mtime=0)
                        fresh["Content-Encoding"] = "gzip"
                    fresh["Vary"] = "Accept-Encoding"
                    fresh["Content-Length"] = str(len(content))
                    await send(start)
                    await send({**message, "body": content})

        await self._app(scope, receive, take)


def _accepts_gzip(scope: Scope) -> bool:
    return "gzip" in Headers(scope=scope).get("accept-encoding", "")


_FILE = re.compile(r'"([^"\s]+/_nicegui/(?![^"]*/esm/)[^"\s]+\.(?:js|mjs|css))"')
"""Matches the URLs of the scripts and styles in a page's HTML. It excludes NiceGUI's large libraries under `esm`, which
every page names but hardly any loads."""


async def preload(app: ASGIApp, paths: Iterable[str], session: str) -> None:
    """Warm up the dashboard: request the pages at `paths` from `app` as the given `session`, and then the scripts and
    styles that they refer to."""

    async def viewed(scope: Scope, receive: Receive, send: Send) -> None:
        await app({**scope, SESSION: session, NONCE: "none", PRELOAD: True}, receive, send)

    names: set[str] = set()
    for path in paths:
        _, _, page = await _get(viewed, path)
        names |= set(_FILE.findall(page.decode()))
        await asyncio.sleep(0)  # let probes run between two pages
    for name in sorted(names):
        await _get(viewed, name, encoding="gzip")
