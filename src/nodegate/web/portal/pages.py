"""Shared parts of the portal's pages: templates, CSRF protection, security headers and error pages."""

from __future__ import annotations

import logging
import math
import secrets
from collections import defaultdict
from collections.abc import Mapping
from importlib.resources import files
from typing import Any
from urllib.parse import urlsplit

from jinja2 import Environment, PackageLoader, StrictUndefined, select_autoescape
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

from nodegate.base.net.addresses import decode_idna
from nodegate.base.text.formats import span
from nodegate.errors import Malformed, NotFound, Refused, Unavailable
from nodegate.model import Seconds
from nodegate.ports import Clock
from nodegate.settings.sections import PortalSettings
from nodegate.web.api.bodies import read_form
from nodegate.web.api.errors import BROWSER_HEADERS
from nodegate.web.api.middleware import as_forwarded, with_headers
from nodegate.web.portal.advice import sentence
from nodegate.web.portal.records import MailKind, Registration
from nodegate.web.portal.tokens import Purpose, Signer

log = logging.getLogger("nodegate.portal")

FORM_COOKIE = "nodegate_form"
FORM_TTL = Seconds(4 * 3600.0)
FORM_EXPIRED = "The form has expired, or your browser blocks cookies for this site. Please send it again."
HEADERS = BROWSER_HEADERS | {
    "Content-Security-Policy": (
        "default-src 'none'; style-src 'self'; img-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "Referrer-Policy": "no-referrer",  # links carry tokens, which must not leak to other sites
    "Cache-Control": "no-store",
}


EMPTY: Mapping[str, str] = {}


class FormErrors(Refused):
    def __init__(self, faults: dict[str, str]) -> None:
        super().__init__("; ".join(faults.values()))
        self.faults = faults


class RateLimited(Refused):
    """A rate limit was reached; `what` describes it. The next request is accepted in `seconds`."""

    def __init__(self, what: str, seconds: Seconds) -> None:
        super().__init__(f"{what}. Please come back in {span(seconds)}.")
        self.seconds = seconds


class LinkExpired(Refused):
    """A link has expired or was used."""


class Pages:
    """Renders pages and mails, with the portal's title and URLs.

    Against CSRF, a form carries a signed copy of the browser's cookie (double submit) and must come from this site."""

    def __init__(self, settings: PortalSettings, signer: Signer, clock: Clock) -> None:
        self._signer = signer
        self._clock = clock
        public_url = settings.public_url or ""
        self.base = urlsplit(public_url).path.rstrip("/")
        self.headers = dict(HEADERS)
        secure = public_url.startswith("https:")
        if secure:
            self.headers["Strict-Transport-Security"] = "max-age=31536000"
        self._cookie: Any = {"path": f"{self.base}/", "secure": secure, "httponly": True, "samesite": "lax"}
        """Attributes of all cookies, which hide them from scripts and from cross-site forms."""
        self._templates = Environment(
            loader=PackageLoader("nodegate.web.portal"),
            autoescape=select_autoescape(),  # pages, but not mails, which are plain text
            undefined=StrictUndefined,
            trim_blocks=True,
            lstrip_blocks=True,
        )
        self._templates.filters |= {"span": span, "as_typed": decode_idna}
        self._templates.globals |= {
            "title": settings.title,
            "contact": settings.contact,
            "base": self.base,
            "public_url": public_url,
            "approval": settings.approval,
            "link_life": span(settings.link_life),
            "badges": settings.badges != "off",
        }

    def mail(self, kind: MailKind, *, registration: Registration | None, link: str, detail: str) -> str:
        """Render a mail; the first line is its subject."""
        template = self._templates.get_template(f"mail/{kind.value}.txt")
        return template.render(registration=registration, link=link, detail=detail)

    def form(
        self,
        request: Request,
        name: str,
        status: int = 200,
        *,
        values: Mapping[str, str] = EMPTY,
        faults: Mapping[str, str] = EMPTY,
        note: str = "",
        **others: object,
    ) -> Response:
        """Render a page with a form, and set its CSRF cookie. `values` and `faults` are keyed by field name."""
        cookie = request.cookies.get(FORM_COOKIE, "")
        if not 20 <= len(cookie) <= 64 or not cookie.isascii():
            cookie = secrets.token_urlsafe(24)
        now = self._clock.now()
        token = self._signer.sign(Purpose.FORM, cookie, secrets.token_hex(4), now=now, life=FORM_TTL)
        fields = {"values": defaultdict(str, values), "faults": defaultdict(str, faults)}
        response = self._page(name, status, form_token=token, note=note, **fields, **others)
        self.set_cookie(response, FORM_COOKIE, cookie)
        return response

    async def fields(self, request: Request) -> dict[str, str]:
        """Read a form's fields and check its CSRF token. Raises Malformed, Refused."""
        fields = await read_form(request)
        self.check_csrf(request, fields)
        return fields

    def check_csrf(self, request: Request, fields: Mapping[str, str]) -> None:
        """Raise Refused for a form that was not issued to this browser, or that another site submits. A site in the
        same domain could set the cookie, but not the browser's `Sec-Fetch-Site` header."""
        if request.headers.get("sec-fetch-site", "same-origin") not in {"same-origin", "none"}:
            raise Refused("This form comes from another site. Please fill it in here.")
        try:
            token = self._signer.read(Purpose.FORM, fields.get("form", ""))
        except Refused as error:
            raise Refused(FORM_EXPIRED) from error
        cookie = request.cookies.get(FORM_COOKIE, "")
        known = secrets.compare_digest(token.subject.encode(), cookie.encode())
        if not known or token.expired(self._clock.now()):
            raise Refused(FORM_EXPIRED)

    def set_cookie(self, response: Response, name: str, value: str, *, life: float | None = None) -> None:
        """Set a cookie; `life` None keeps it until the browser is closed."""
        max_age = None
        if life is not None:
            max_age = int(life)
        response.set_cookie(name, value, max_age=max_age, **self._cookie)

    def delete_cookie(self, response: Response, name: str) -> None:
        response.delete_cookie(name, **self._cookie)

    def sent(self, email: str, check_result: object = None) -> Response:
        """The page after a form was accepted; the same whether or not a mail is sent."""
        return self._page("sent", email=email, check_result=check_result)

    def _message(
        self, heading: str, text: str, status: int, headers: dict[str, str] | None = None
    ) -> Response:
        response = self._page("message", status, heading=heading, text=text)
        response.headers.update(headers or {})
        return response

    def _page(self, name: str, status: int = 200, **values: object) -> Response:
        return HTMLResponse(self._templates.get_template(f"{name}.html").render(**values), status)

    async def failed(self, request: Request, error: Exception) -> Response:
        """The page for an error that a handler raises."""
        if isinstance(error, NotFound):
            return self._message("Not found", str(error), 404)
        if isinstance(error, Malformed):
            return self._message("That form did not work", str(error), 400)
        if isinstance(error, RateLimited):
            headers = {"Retry-After": str(math.ceil(error.seconds))}
            return self._message("Too many requests", str(error), 429, headers)
        if isinstance(error, Refused):
            return self._refused(request, error)
        if isinstance(error, Unavailable):
            log.warning("the portal cannot serve %s: %s", request.url.path.split("/")[1], error)
            text = "A service that this page needs is not responding. Please try again in a minute."
            return self._message("Please try again", text, 503, {"Retry-After": "60"})
        log.error("the portal failed: %s", error)
        return self._message("That did not work", "Please try again in a minute.", 503)

    def _refused(self, request: Request, error: Refused) -> Response:
        """Render the error page for a refused request. If a mailed link is invalid or has expired, the page offers to
        send a new one."""
        text = sentence(str(error))
        path = request.path_params
        expired = isinstance(error, LinkExpired)
        if not expired and ("token" not in path or request.method != "GET"):
            return self._message("That did not work", text, 403)
        action = ""
        if expired:
            action = f"{self.base}/{path['purpose']}/{path['token']}/renew"
        heading = "This link does not work any more"
        status = 410 if expired else 403
        return self.form(request, "expired_link", status, heading=heading, text=text, action=action)

    async def not_found(self, request: Request, error: HTTPException) -> Response:
        if error.status_code == 404:
            return self._message("Not found", "There is no such page.", 404)
        return self._message("That did not work", "This page cannot be used in that way.", error.status_code)

    async def server_error(self, request: Request, error: Exception) -> Response:
        log.exception("the portal failed because of an internal error", exc_info=error)
        return self._message("That did not work", "This is an internal error. It has been logged.", 500)


def behind_proxies(app: ASGIApp, pages: Pages, proxies: tuple[str, ...]) -> ASGIApp:
    """Take the client's address from trusted `proxies`, strip the prefix, add security headers. No WebSockets."""

    async def served(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        path: str = scope["path"]
        if pages.base and (path == pages.base or path.startswith(f"{pages.base}/")):
            cut = path[len(pages.base) :] or "/"
            scope = {**scope, "path": cut, "raw_path": cut.encode("utf-8", "replace"), "root_path": ""}
        await app(as_forwarded(scope, proxies), receive, with_headers(send, pages.headers))

    return served


def client_of(request: Request) -> str:
    if request.client is None:
        return "127.0.0.1"
    return request.client.host


def static(path: str, kind: str) -> Response:
    content = files("nodegate.web.portal").joinpath("static", path.removeprefix("/")).read_bytes()
    return Response(content, media_type=kind, headers={"Cache-Control": "public, max-age=3600"})
