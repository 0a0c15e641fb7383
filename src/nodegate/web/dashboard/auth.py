"""Authentication in front of the dashboard's pages: login, sessions, origin checks and security headers.

All requests to `/ui` pass here. Only the login page is public; pages, files and WebSockets need a session. Forms and
WebSockets must come from the dashboard's own pages, and only the login and logout forms may be posted.

The pages are an application of their own, beside the admin API: a cookie opens no route of the API, a token no page. With
one check for both, each mistake in it would open the API.
"""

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

from nodegate.common.errors import Malformed, Unavailable
from nodegate.context import RoleOf
from nodegate.core.access import Role
from nodegate.web.api.bodies import form_of
from nodegate.web.api.errors import BROWSER_HEADERS
from nodegate.web.api.guard import as_forwarded, with_headers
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
NONCE = "nodegate.nonce"
PARALLEL_CHECKS = 2
"""Passwords that are checked at once; each takes 64 MiB and a tenth of a second."""
AUTOMATIC = ("2", "3", "40", '42["ack"', '42["handshake"', '42["log"', '42["javascript_response"')
"""Prefixes of messages that a browser sends without the user: pings, the handshake, acknowledgements. Only other messages
count as activity: an open page without clicks, such as a wall display, times out."""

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
    """The ASGI application for `/ui`: handles login and logout, and passes requests with a session on to the pages. `load`
    begins to load these at its first call. `longest` is the life of a cookie in seconds, `proxies` are the networks of those
    whose word about the client counts."""

    load: Callable[[], asyncio.Future[ASGIApp]]
    sessions: Sessions
    passwords: Passwords
    role_of: RoleOf
    now: Callable[[], float]
    longest: float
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
        answer = await self._own_response(request, nonce)
        if answer is None:
            policy = page_policy(nonce, request.headers.get("host", ""))
            send = with_headers(send, UNCACHED, COMMON | {"Content-Security-Policy": policy})
            await self._page(scope, receive, send)
        else:
            headers = COMMON | {"Content-Security-Policy": plain_policy(nonce)}
            await answer(scope, receive, with_headers(send, UNCACHED, headers))

    async def _own_response(self, request: Request, nonce: str) -> Response | None:
        """The response if the request ends here, None if a page handles it."""
        path, method = request.scope["path"], request.method
        forms = {LOGIN: self._log_in, f"{PREFIX}/logout": self._log_out}
        if method == "POST" and path in forms:
            if not same_origin(request.headers):
                return _text_response("this form does not come from the dashboard itself", 403)
            return await forms[path](request, nonce)
        if method not in {"GET", "HEAD"}:
            return _text_response("this page accepts no data", 405)
        session = self._session(request)
        if path == LOGIN:
            self.load()  # while somebody types the password
            return self._form(request, nonce) if session is None else RedirectResponse(HOME, 303)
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
        # NiceGUI would copy this header's text into the page.
        scope["headers"] = [pair for pair in scope["headers"] if pair[0] != b"x-forwarded-prefix"]
        await (await self.load())(scope, receive, send)

    def _not_logged_in(self, request: Request, nonce: str) -> Response:
        if request.headers.get("sec-fetch-site") == "cross-site" and _is_page_request(request):
            # A browser that follows a link from a mail does not send the cookie (SameSite=Strict); it does when it reloads.
            return HTMLResponse(plain_page("reload", nonce=nonce))
        if not _is_page_request(request):
            return _text_response("log in first", 401)
        query = f"?{request.url.query}" if request.url.query else ""
        following = quote(request.scope["path"] + query, safe="/")
        ended = "&expired" if _cookie(request) in request.cookies else ""
        return RedirectResponse(f"{LOGIN}?next={following}{ended}", 303)

    def _form(
        self, request: Request, nonce: str, message: str = "", status: int = 200, following: str | None = None
    ) -> Response:
        following = local_path(request.query_params.get("next", "") if following is None else following)
        if "expired" in request.query_params and not message:
            message = "Your session has ended. Please log in again."
        text = plain_page("login", nonce=nonce, following=following, message=message, hint=self._hint())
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
        """The role with the password that was typed, or pasted with blanks around it. Raises as `Passwords.role_of`."""
        meant = dict.fromkeys((typed, typed.strip()))
        return next(filter(None, map(self.passwords.role_of, meant)), None)

    async def _log_in(self, request: Request, nonce: str) -> Response:
        try:
            form = await form_of(request)
        except Malformed:
            return _text_response("the form is too large, or did not arrive whole", 413)
        client = request.client.host if request.client is not None else ""
        following = form.get("next", "")
        password = form.get("password", "")
        # The token has 256 random bits and needs no rate limit, so it works while others are guessing passwords.
        token = password.strip()
        if self.role_of(token) is Role.OPERATOR:
            return self._start_session(request, Role.OPERATOR, token, following)
        now = self.now()
        if wait := self._throttle.wait(client, now):
            answer = self._form(request, nonce, f"Too many tries. Please wait {wait:.0f} s.", 429, following)
            answer.headers["Retry-After"] = str(int(wait) + 1)
            return answer
        self._throttle.failed(client, now)
        try:
            async with self._hashing:
                role = await asyncio.to_thread(self._role_by_password, password)
            proof = self.passwords.hashes().get(role, "") if role is not None else ""
        except Unavailable as error:
            log.error("%s", error)
            return self._form(request, nonce, "The passwords cannot be read; see the log.", 503, following)
        if role is None:
            log.warning("a login to the dashboard failed, from %s", client)
            return self._form(
                request, nonce, "That is neither a password nor the admin token.", 401, following
            )
        self._throttle.succeeded(client)
        return self._start_session(request, role, proof, following)

    def _start_session(self, request: Request, role: Role, proof: str, following: str) -> Response:
        if (former := self._session(request)) is not None:
            self.sessions.end(former.id)
        answer = RedirectResponse(local_path(following), 303)
        answer.set_cookie(
            _cookie(request), self.sessions.begin(role, proof, self.now()), path=PREFIX, httponly=True,
            samesite="strict", secure=request.url.scheme == "https", max_age=int(self.longest),
        )  # fmt: skip
        client = request.client.host if request.client is not None else "unknown"
        log.info("%s logged in to the dashboard, from %s", role.value, client)
        return answer

    async def _log_out(self, request: Request, nonce: str) -> Response:
        if (session := self._session(request)) is not None:
            self.sessions.end(session.id)
        answer = RedirectResponse(LOGIN, 303)
        answer.delete_cookie(_cookie(request), path=PREFIX, httponly=True, samesite="strict")
        return answer

    def _session(self, connection: HTTPConnection) -> Session | None:
        return self.sessions.get(connection.cookies.get(_cookie(connection), ""), self.now())

    async def _websocket(self, scope: Scope, receive: Receive, send: Send) -> None:
        """A page's WebSocket. It ends with its session, and clicks keep the session alive."""
        connection = HTTPConnection(scope)
        session = self._session(connection)
        ours = scope["path"].startswith(SOCKET) and same_origin(connection.headers)
        if ours and session is None and _cookie(connection) in connection.cookies:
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
            if (message.get("text") or "").startswith(AUTOMATIC):
                return message  # even after the session's end: the page is about to go to the login
            if self.sessions.get(name, self.now()) is None:
                return {"type": "websocket.disconnect", "code": 1008}
            self.sessions.change(name, used=self.now())
            return message

        await (await self.load())(scope, watched, send)


def local_path(text: str) -> str:
    """The page to open after the login: `text` if it is a page of the dashboard, else the first page."""
    plain = text.isascii() and text.isprintable() and "\\" not in text and "//" not in text
    wanted = text.startswith(HOME) and not text.startswith(LOGIN)
    return text if plain and wanted and len(text) <= 512 else HOME


def plain_page(name: str, **values: str) -> str:
    """A page without scripts: the login, one that reloads itself at once, or that the dashboard is missing."""
    return _PLAIN.get_template(f"{name}.html").render(**values)


def _cookie(connection: HTTPConnection) -> str:
    """The cookie's name has the port: browsers share cookies between all ports of a host, and two gateways on one host must
    not overwrite each other's sessions."""
    server = connection.scope.get("server")
    return f"nodegate_{server[1] if server else 0}"


def _is_page_request(request: Request) -> bool:
    """Whether the request is for a page, not for a file or WebSocket of a page."""
    return not request.scope["path"].startswith((FILES, SOCKET))


def _text_response(text: str, status: int) -> Response:
    return Response(text + "\n", status, media_type="text/plain; charset=utf-8")


WITHIN = 10.0
"""Seconds that the page has to answer."""
_OPEN = "0" + json.dumps({"sid": "over", "upgrades": [], "pingInterval": 25_000, "pingTimeout": 20_000})
_CONNECTS = "40"
_FAILED = "44" + json.dumps({"message": "Implicit handshake failed"})


async def refuse_stale_session(receive: Receive, send: Send) -> None:
    """Make an open page reload whose session has ended, as after a restart of nodegate.

    If its WebSocket were only refused, the page would try again for ever and show old data. So it gets the answer that
    NiceGUI itself gives to an unknown page, in the frames of Engine.IO 4 and Socket.IO 5.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(WITHIN):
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

    Scripts: only files of our own and the page's own, by nonce. 'unsafe-eval' is what NiceGUI needs to compile
    Vue templates; styles inline are Quasar's way to place menus. Both are safe only while
    no foreign text becomes part of a template: pages pass it as data. `ws:` of our own host stands for browsers
    whose 'self' does not cover it.
    """
    own = host if _plain(host) else ""
    return "; ".join(
        (
            "default-src 'none'",
            f"script-src 'self' 'nonce-{nonce}' 'unsafe-eval'",
            "style-src 'self' 'unsafe-inline'",
            "img-src 'self' data:",
            "font-src 'self'",
            f"connect-src 'self' ws://{own} wss://{own}" if own else "connect-src 'self'",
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


def _plain(host: str) -> bool:
    return bool(host) and all(char.isascii() and (char.isalnum() or char in ".-:[]_") for char in host)
