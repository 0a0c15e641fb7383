"""Authentication in front of the dashboard's pages: login, sessions, origin checks and security headers.

All requests to `/ui` go through here. Only the login page is public; pages, files and WebSockets need a session. Forms and
WebSockets must come from the dashboard's own pages, and only the login and logout forms may be posted.

The pages are a separate application from the admin API: a cookie opens no API route, a token no page. With a shared
check, any bug in it would expose the API."""

from __future__ import annotations

import asyncio
import json
import logging
import secrets
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from urllib.parse import quote, urlsplit

from jinja2 import Environment, PackageLoader, StrictUndefined
from starlette.datastructures import Headers
from starlette.requests import HTTPConnection, Request
from starlette.responses import HTMLResponse, RedirectResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from nodegate.components import RoleOf
from nodegate.errors import Malformed, Unavailable
from nodegate.model.access import Role
from nodegate.web.api.bodies import read_form
from nodegate.web.api.errors import BROWSER_HEADERS
from nodegate.web.api.middleware import as_forwarded, with_headers
from nodegate.web.dashboard.passwords import Passwords, Throttle
from nodegate.web.dashboard.sessions import Session, Sessions

log = logging.getLogger("nodegate.dashboard")

PREFIX = "/ui"
HOME = "/ui/"
LOGIN = "/ui/login"
SOCKET = "/ui/_nicegui_ws/"
FILES = "/ui/_nicegui/"
SESSION = "nodegate.session"
"""Key of the session's id in the ASGI scope of a page."""
PRELOAD = "nodegate.preload"
"""Key in the ASGI scope that marks a page as preloaded, rather than requested by a viewer."""
NONCE = "nodegate.nonce"
PARALLEL_CHECKS = 2
"""Concurrent password checks; each takes 64 MiB and a tenth of a second."""
AUTOMATIC_MESSAGES = ("2", "3", "40", '42["ack"', '42["handshake"', '42["log"', '42["javascript_response"')
"""The prefixes of the Socket.IO messages that a browser sends by itself, such as pings and acknowledgements. They do
not count as user activity, so a page that nobody clicks on, such as a wall display, is logged out."""

UNCACHED = {"Cache-Control": "no-store"}
COMMON = BROWSER_HEADERS | {
    # With "no-referrer" browsers send `Origin: null` with a form, but `same_origin` needs the origin.
    "Referrer-Policy": "same-origin",
}
_PLAIN = Environment(
    loader=PackageLoader("nodegate.web.dashboard", "assets"), autoescape=True, undefined=StrictUndefined
)


@dataclass(eq=False)
class DashboardAuth:
    """The ASGI application for `/ui`. It handles login and logout, and forwards logged-in users' requests to the pages.

    - `load`: returns the application with the pages, and starts loading it on the first call.
    - `max_age`: the session cookie's lifetime, in seconds.
    - `proxies`: the networks of trusted proxies.
    """

    load: Callable[[], asyncio.Future[ASGIApp]]
    sessions: Sessions
    passwords: Passwords
    role_of: RoleOf
    now: Callable[[], float]
    max_age: float
    proxies: Sequence[str]
    _throttle: Throttle = field(default_factory=Throttle)
    _hashing: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(PARALLEL_CHECKS))

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        scope = as_forwarded(scope, self.proxies)
        if scope["type"] == "websocket":
            await self._websocket(scope, receive, send)
            return
        nonce = secrets.token_urlsafe(16)
        scope[NONCE] = nonce
        request = Request(scope, receive)
        response = await self._own_response(request, nonce)
        if response is None:
            policy = page_policy(nonce, request.headers.get("host", ""))
            send = with_headers(send, UNCACHED, COMMON | {"Content-Security-Policy": policy})
            await self._page(scope, receive, send)
        else:
            headers = COMMON | {"Content-Security-Policy": plain_policy(nonce)}
            await response(scope, receive, with_headers(send, UNCACHED, headers))

    async def _own_response(self, request: Request, nonce: str) -> Response | None:
        """Handle login, logout, redirects and refusals, and return the response. Return None for a logged-in user's
        request that should be passed on to the dashboard's pages."""
        path = request.scope["path"]
        method = request.method
        forms = {LOGIN: self._log_in, f"{PREFIX}/logout": self._log_out}
        if method == "POST" and path in forms:
            if not same_origin(request.headers):
                return _text_response("this form does not come from the dashboard itself", 403)
            return await forms[path](request, nonce)
        if method not in {"GET", "HEAD"}:
            return _text_response("this page accepts no data", 405)
        session = self._session(request)
        if path == LOGIN:
            self.load()  # start loading the pages while the user types the password
            if session is None:
                return self._form(request, nonce)
            return RedirectResponse(HOME, 303)
        if path == PREFIX:
            return RedirectResponse(HOME, 303)
        if session is None:
            return self._not_logged_in(request, nonce)
        if path.startswith(SOCKET):
            return _text_response("this address is for WebSockets only", 400)
        if not path.startswith(FILES):
            self.sessions.change(session.id, used=self.now())
        request.scope[SESSION] = session.id
        return None

    async def _page(self, scope: Scope, receive: Receive, send: Send) -> None:
        # Remove X-Forwarded-Prefix, because NiceGUI would copy its untrusted text into the page.
        scope["headers"] = [pair for pair in scope["headers"] if pair[0] != b"x-forwarded-prefix"]
        await (await self.load())(scope, receive, send)

    def _not_logged_in(self, request: Request, nonce: str) -> Response:
        if request.headers.get("sec-fetch-site") == "cross-site" and _is_page_request(request):
            # A browser that follows a link from another site, such as webmail, withholds the cookie (SameSite=Strict).
            # So respond with a page that reloads itself: the reload does send the cookie.
            return HTMLResponse(plain_page("reload", nonce=nonce))
        if not _is_page_request(request):
            return _text_response("log in first", 401)
        query = ""
        if request.url.query:
            query = f"?{request.url.query}"
        next_path = quote(request.scope["path"] + query, safe="/")
        ended = "&expired" if _cookie_name(request) in request.cookies else ""
        return RedirectResponse(f"{LOGIN}?next={next_path}{ended}", 303)

    def _form(
        self, request: Request, nonce: str, message: str = "", status: int = 200, next_path: str | None = None
    ) -> Response:
        if next_path is None:
            next_path = request.query_params.get("next", "")
        next_path = local_path(next_path)
        if "expired" in request.query_params and not message:
            message = "Your session has ended. Please log in again."
        text = plain_page("login", nonce=nonce, following=next_path, message=message, hint=self._hint())
        return HTMLResponse(text, status)

    def _hint(self) -> str:
        try:
            known = bool(self.passwords.hashes())
        except Unavailable:
            known = False
        if known:
            return (
                "The admin token is in the file `token` of the state directory; `nodegate token` prints it."
            )
        return (
            "No password is set yet: `nodegate password set` sets one. Until then the admin token opens it; "
            "`nodegate token` prints it."
        )

    def _role_by_password(self, typed: str) -> Role | None:
        """Return the role whose password is `typed`, ignoring surrounding whitespace if necessary; None if there is
        none. Raises Unavailable if the passwords file is unusable."""
        variants = dict.fromkeys((typed, typed.strip()))
        return next(filter(None, map(self.passwords.role_of, variants)), None)

    async def _log_in(self, request: Request, nonce: str) -> Response:
        try:
            form = await read_form(request)
        except Malformed:
            return _text_response("the form is too large, or incomplete", 413)
        client = ""
        if request.client is not None:
            client = request.client.host
        next_path = form.get("next", "")
        password = form.get("password", "")
        # The token has 256 random bits and needs no rate limit, so it works while others are guessing passwords.
        token = password.strip()
        if self.role_of(token) is Role.OPERATOR:
            return self._start_session(request, Role.OPERATOR, token, next_path)
        now = self.now()
        if wait := self._throttle.wait(client, now):
            response = self._form(
                request, nonce, f"Too many tries. Please wait {wait:.0f} s.", 429, next_path
            )
            response.headers["Retry-After"] = str(int(wait) + 1)
            return response
        self._throttle.failed(client, now)
        try:
            async with self._hashing:
                role = await asyncio.to_thread(self._role_by_password, password)
            proof = ""
            if role is not None:
                proof = self.passwords.hashes().get(role, "")
        except Unavailable as error:
            log.error("%s", error)
            return self._form(request, nonce, "The passwords cannot be read; see the log.", 503, next_path)
        if role is None:
            log.warning("a login to the dashboard failed, from %s", client)
            return self._form(
                request, nonce, "That is neither a password nor the admin token.", 401, next_path
            )
        self._throttle.succeeded(client)
        return self._start_session(request, role, proof, next_path)

    def _start_session(self, request: Request, role: Role, proof: str, next_path: str) -> Response:
        if (previous := self._session(request)) is not None:
            self.sessions.end(previous.id)
        client = "unknown"
        if request.client is not None:
            client = request.client.host
        response = RedirectResponse(local_path(next_path), 303)
        response.set_cookie(
            _cookie_name(request),
            self.sessions.begin(role, proof, self.now(), client),
            path=PREFIX,
            httponly=True,
            samesite="strict",
            secure=request.url.scheme == "https",
            max_age=int(self.max_age),
        )
        log.info("%s logged in to the dashboard, from %s", role.value, client)
        return response

    async def _log_out(self, request: Request, nonce: str) -> Response:
        if (session := self._session(request)) is not None:
            self.sessions.end(session.id)
        response = RedirectResponse(LOGIN, 303)
        response.delete_cookie(_cookie_name(request), path=PREFIX, httponly=True, samesite="strict")
        return response

    def _session(self, connection: HTTPConnection) -> Session | None:
        return self.sessions.get(connection.cookies.get(_cookie_name(connection), ""), self.now())

    async def _websocket(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve a page's WebSocket if it has a valid session. Each user action restarts the session's idle timeout, or
        closes the WebSocket if the session has ended."""
        connection = HTTPConnection(scope)
        session = self._session(connection)
        ours = scope["path"].startswith(SOCKET) and same_origin(connection.headers)
        if ours and session is None and _cookie_name(connection) in connection.cookies:
            await refuse_stale_session(receive, send)
            return
        if session is None or not ours:
            await send({"type": "websocket.close", "code": 1008})
            return
        name = session.id

        async def watched() -> Message:
            message = await receive()
            if message["type"] != "websocket.receive":
                return message
            if (message.get("text") or "").startswith(AUTOMATIC_MESSAGES):
                return message  # even if the session has ended: the page will redirect to the login
            if self.sessions.get(name, self.now()) is None:
                return {"type": "websocket.disconnect", "code": 1008}
            self.sessions.change(name, used=self.now())
            return message

        await (await self.load())(scope, watched, send)


def local_path(text: str) -> str:
    """Return the path to redirect to after a login: `text` if it is a path within the dashboard, else the dashboard's
    home page."""
    plain = text.isascii() and text.isprintable() and "\\" not in text and "//" not in text
    wanted = text.startswith(HOME) and not text.startswith(LOGIN)
    if plain and wanted and len(text) <= 512:
        return text
    return HOME


def plain_page(name: str, **values: str) -> str:
    """Render a page without scripts: `login`, `reload` or `missing`."""
    return _PLAIN.get_template(f"{name}.html").render(**values)


def _cookie_name(connection: HTTPConnection) -> str:
    """The session cookie's name. It includes the port, because browsers share cookies across ports and two gateways on
    one host need separate sessions."""
    server = connection.scope.get("server")
    if not server:
        return "nodegate_0"
    return f"nodegate_{server[1]}"


def _is_page_request(request: Request) -> bool:
    """Whether the request is for a page, not for a file or WebSocket of a page."""
    return not request.scope["path"].startswith((FILES, SOCKET))


def _text_response(text: str, status: int) -> Response:
    return Response(text + "\n", status, media_type="text/plain; charset=utf-8")


HANDSHAKE_TIMEOUT = 10.0
"""Seconds for the page to complete the handshake."""
_OPEN = "0" + json.dumps({"sid": "over", "upgrades": [], "pingInterval": 25_000, "pingTimeout": 20_000})
_CONNECTS = "40"
_FAILED = "44" + json.dumps({"message": "Implicit handshake failed"})


async def refuse_stale_session(receive: Receive, send: Send) -> None:
    """Make an open page reload after its session has ended, as after a restart of nodegate.

    If its WebSocket were just refused, the page would retry forever and show stale data. So this accepts the WebSocket
    and imitates NiceGUI's "handshake failed" message (Engine.IO 4, Socket.IO 5), which triggers a reload.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(HANDSHAKE_TIMEOUT):
            await receive()  # websocket.connect
            await send({"type": "websocket.accept"})
            await send({"type": "websocket.send", "text": _OPEN})
            message = await receive()
            if message["type"] != "websocket.receive":
                return
            if (message.get("text") or "").startswith(_CONNECTS):
                await send({"type": "websocket.send", "text": _FAILED})
    await send({"type": "websocket.close", "code": 1008})


def page_policy(nonce: str, host: str) -> str:
    """The Content-Security-Policy of a page.

    Scripts: only our own files, and inline ones by nonce. NiceGUI needs 'unsafe-eval' to compile Vue templates, and
    Quasar needs inline styles to position menus. Both are safe only while no untrusted string becomes part of a
    template: pages pass it as data. `ws:` for our own host is for browsers whose 'self' does not cover it."""
    connect_sources = "connect-src 'self'"
    if _is_safe_host(host):
        connect_sources += f" ws://{host} wss://{host}"
    return "; ".join(
        (
            "default-src 'none'",
            f"script-src 'self' 'nonce-{nonce}' 'unsafe-eval'",
            "style-src 'self' 'unsafe-inline'",
            "img-src 'self' data:",
            "font-src 'self'",
            connect_sources,
            "base-uri 'none'",
            "form-action 'self'",
            "frame-ancestors 'none'",
        )
    )


def plain_policy(nonce: str) -> str:
    """The Content-Security-Policy of a page without any script."""
    parts = ("default-src 'none'", f"style-src 'nonce-{nonce}'", "img-src data:", "base-uri 'none'")
    return "; ".join((*parts, "form-action 'self'", "frame-ancestors 'none'"))


def same_origin(headers: Headers) -> bool:
    """Whether the request comes from one of the dashboard's own pages: its Origin must match its Host."""
    origin = headers.get("origin")
    if origin is None:
        return False
    try:
        parts = urlsplit(origin)
    except ValueError:
        return False
    return parts.scheme in {"http", "https"} and parts.netloc.lower() == headers.get("host", "").lower()


def _is_safe_host(host: str) -> bool:
    return bool(host) and all(char.isascii() and (char.isalnum() or char in ".-:[]_") for char in host)
