"""ASGI middleware of the admin API: checks host, token, size and content type, and handles X-Forwarded-* headers.

No framework code runs for an unauthorized caller. CORS headers are omitted on purpose: web pages should not call the API."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from urllib.parse import unquote

from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from nodegate.base.net.addresses import is_address, is_loopback, split_host_port, within
from nodegate.components import RoleOf
from nodegate.errors import Unsafe
from nodegate.model.access import Role, api_right
from nodegate.model.actor import USER_HEADER, Actor, ActorType
from nodegate.monitoring.telemetry.audit import acting
from nodegate.web.api.errors import SECURITY_HEADERS, error_response

MAX_BODY_BYTES = 65_536
"""Body size limit; a node's record has a few hundred bytes."""

MAX_BODY_BYTES_BY_PATH = {"/api/v1/nodes/import": 32_000_000}
"""Higher body size limits, by path. An import may list up to 100,000 nodes."""

MAX_USER_LENGTH = 64

PUBLIC_PATHS = frozenset({"/healthz", "/readyz", "/api/docs", "/api/openapi.json"})
"""Paths without a token: health checks, and the documentation, which reveals nothing about the fleet."""


class AdminMiddleware:
    """Guards the admin API, and adds the security headers to every response.

    It refuses a wrong Host (421), a missing or wrong token (401), a token without the needed right (403), a body that
    is not JSON (415), and one that is too large (413).

    - `mounts`: applications with their own login, such as the dashboard, by first path segment. Only the Host is
      checked for them, and only they accept WebSockets.
    - `proxies`: the networks of the proxies that are trusted to forward the client's address, for the audit log.
    """

    def __init__(
        self,
        app: ASGIApp,
        *,
        role_of: RoleOf,
        admin: str,
        mounts: Mapping[str, ASGIApp] | None = None,
        proxies: Sequence[str] = (),
    ) -> None:
        self._app = app
        self._proxies = proxies
        self._role_of = role_of
        self._listener = _host_of(admin)
        self._mounts = dict(mounts or {})

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await self._app(scope, receive, send)
            return
        mount = None
        if scope["path"].startswith("/"):
            mount = self._mounts.get(scope["path"].split("/", 2)[1])
        headers = Headers(scope=scope)
        if scope["type"] == "http":
            send = with_headers(send, SECURITY_HEADERS)
        if mount is not None and self._is_own_host(headers.get("host", "")):
            await mount(scope, receive, send)
            return
        if scope["type"] != "http":
            # Refuse a WebSocket: closing before the accept results in a 403.
            await send({"type": "websocket.close", "code": 1008})
            return
        refusal = self._refusal(scope, headers)
        if refusal is None and _sends_body(headers):
            limit = MAX_BODY_BYTES_BY_PATH.get(scope["path"], MAX_BODY_BYTES)
            buffered = await buffer_body(receive, limit)
            if buffered is None:
                refusal = body_too_large(limit)
            receive = buffered or receive
        with acting(_actor(scope, self._proxies)):
            await (refusal or self._app)(scope, receive, send)

    def _refusal(self, scope: Scope, headers: Headers) -> Response | None:
        if not self._is_own_host(headers.get("host", "")):
            return error_response(
                421,
                "this Host is not served here; use an IP address, localhost, or the name in gateway.admin",
            )
        if scope["path"] not in PUBLIC_PATHS:
            role = self._role(headers.get("authorization", ""))
            if role is None:
                return error_response(
                    401,
                    "send the admin token as `Authorization: Bearer TOKEN`; it is in the file `token` of the state directory",
                    headers={"WWW-Authenticate": 'Bearer realm="nodegate"'},
                )
            if not role.may(api_right(scope["path"])):
                return error_response(
                    403, f"this token is for {role.value} only; `nodegate token` prints the admin token"
                )
        if _sends_body(headers) and not _is_json(headers.get("content-type", "")):
            return error_response(415, "send JSON, with `Content-Type: application/json`")
        return None

    def _role(self, authorization: str) -> Role | None:
        scheme, _, token = authorization.partition(" ")
        if scheme.lower() == "bearer":
            return self._role_of(token.strip())
        return None

    def _is_own_host(self, host: str) -> bool:
        """True if the Host header is acceptable. On a loopback listener, other names are rejected to prevent DNS
        rebinding. On a listener that other machines can reach, any name may be legitimate, and the token is the
        protection."""
        name = _host_of(host)
        return name in {"localhost", self._listener} or is_address(name) or not is_loopback(self._listener)


def _actor(scope: Scope, proxies: Sequence[str]) -> Actor:
    """The request's actor for the audit log: the operator whom the CLI names in a header, or else the admin token."""
    address = (as_forwarded(scope, proxies).get("client") or ("", 0))[0]
    user = unquote(Headers(scope=scope).get(USER_HEADER, ""))[:MAX_USER_LENGTH]
    if user and user.isprintable():
        return Actor(ActorType.OPERATOR, user, via="cli", address=address)
    return Actor(ActorType.TOKEN, "admin", via="api", address=address)


def with_headers(send: Send, defaults: Mapping[str, str], fixed: Mapping[str, str] | None = None) -> Send:
    """Wrap `send` to set the `fixed` headers on each response, and the `defaults` where they are missing."""

    async def sending(message: Message) -> None:
        if message["type"] == "http.response.start":
            headers = MutableHeaders(scope=message)
            for name, value in defaults.items():
                headers.setdefault(name, value)
            headers.update(fixed or {})
        await send(message)

    return sending


def _host_of(host_port: str) -> str:
    """`HOST:PORT`, `[IPV6]:PORT` or either without port → the host, lower-cased, without brackets."""
    host_port = host_port.strip().lower()
    if host_port.startswith("["):
        return host_port[1:].partition("]")[0]
    return host_port.partition(":")[0].removesuffix(".")


def body_too_large(limit: int) -> Response:
    """The response to a body over `limit` bytes, the rest of which is not read."""
    return error_response(413, f"the body is over {limit} bytes", headers={"Connection": "close"})


def _sends_body(headers: Headers) -> bool:
    return headers.get("content-length", "0") != "0" or "transfer-encoding" in headers


def _is_json(content_type: str) -> bool:
    kind = content_type.partition(";")[0].strip().lower()
    return kind == "application/json" or (kind.startswith("application/") and kind.endswith("+json"))


async def buffer_body(receive: Receive, limit: int) -> Receive | None:
    """Buffer the body and return a `receive` that replays it once, then passes on later messages (the disconnect).
    Returns None as soon as the body exceeds `limit` bytes; respond with `body_too_large` then."""
    body = bytearray()
    more = True
    while more:
        message = await receive()
        body += message.get("body", b"")
        if len(body) > limit:
            return None
        more = message.get("more_body", False)
    pending: list[Message] = [{"type": "http.request", "body": bytes(body), "more_body": False}]

    async def replayed() -> Message:
        if pending:
            return pending.pop()
        return await receive()

    return replayed


def as_forwarded(scope: Scope, proxies: Sequence[str]) -> Scope:
    """The scope with the forwarded client address and scheme, if the peer is in one of the networks `proxies`."""
    peer, port = scope.get("client") or ("", 0)
    if peer.startswith("::ffff:") and "." in peer:  # an IPv4 client of an IPv6 socket
        peer = peer.removeprefix("::ffff:")
        scope = {**scope, "client": (peer, port)}
    if not (is_address(peer) and within(peer, proxies)):
        return scope
    headers = Headers(scope=scope)
    protocol = headers.get("x-forwarded-proto", "").partition(",")[0].strip().lower()
    scheme = {"https": "https", "wss": "https", "http": "http", "ws": "http"}.get(protocol, scope["scheme"])
    return {**scope, "client": (client_of(peer, headers, proxies), 0), "scheme": scheme}


def client_of(peer: str, headers: Headers, proxies: Sequence[str]) -> str:
    """The client's IP address: the `peer`, or the last entry in X-Forwarded-For that is not a trusted proxy. Entries
    before that may be forged by the client and are ignored."""
    hops = [hop.strip() for line in headers.getlist("x-forwarded-for") for hop in line.split(",")]
    while hops and is_address(peer) and within(peer, proxies):
        hop = _without_port(hops.pop())
        if not is_address(hop):
            break
        peer = hop
    return peer


def _without_port(hop: str) -> str:
    """Strip the port that some proxies append to an entry of X-Forwarded-For."""
    if is_address(hop):
        return hop
    try:
        return split_host_port(hop)[0]
    except Unsafe:
        return hop
