"""The portal's ASGI application. It works without JavaScript; every change is a form POST."""

from __future__ import annotations

from functools import partial
from typing import Any

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp

from nodegate.base.text.formats import named_chain, readable
from nodegate.errors import NodegateError, NotFound, Refused
from nodegate.kinds import adapter_of, conventions_of
from nodegate.model.actor import Actor, ActorType
from nodegate.monitoring.telemetry.audit import acting
from nodegate.web.api.bodies import read_form
from nodegate.web.portal.badges import show_badge
from nodegate.web.portal.check import CheckResult
from nodegate.web.portal.members import Members
from nodegate.web.portal.owners import Owners, owned_node
from nodegate.web.portal.pages import FormErrors, behind_proxies, client_of, static
from nodegate.web.portal.parts import PortalParts
from nodegate.web.portal.records import OPEN, State
from nodegate.web.portal.registrations import Registrar
from nodegate.web.portal.tokens import Purpose

_LINKS = {
    Purpose.CONFIRM: ("Confirm your node", "One click and you are done. This confirms that the e-mail address is yours, and lets the node join:", "Confirm and join"),
    Purpose.OWNER: ("Open your page", "This opens the page of your nodes in this browser.", "Open my page"),
}  # fmt: skip
_DONE = {"pause": "paused", "resume": "resumed", "leave": "left"}
_NOTES = {
    "paused": "Paused. Requests in flight may finish; there will be no new ones.",
    "resumed": "Resumed. Your node serves again as soon as it passes its health checks.",
    "left": "Done. Your node is being removed. Thank you for taking part.",
    "confirmed": "Confirmed. Thank you!",
}
_STATIC = {"/style.css": "text/css", "/icon.svg": "image/svg+xml"}


SESSION_COOKIE = "nodegate_owner"


class Portal:
    def __init__(self, parts: PortalParts, registrar: Registrar, owners: Owners, members: Members) -> None:
        self._members = members
        self._parts = parts
        self._context = parts.context
        self._registrar = registrar
        self._owners = owners
        self._settings = parts.context.settings.portal
        self._pages = parts.pages

    def app(self) -> ASGIApp:
        link = "/{purpose:str}/{token:str}"
        routes = [
            *(Route(path, static(path, kind)) for path, kind in _STATIC.items()),
            Route("/badge/{node:str}.svg", partial(show_badge, self._parts)),
            *self._members.routes(),
            Route("/mine", self.show_mine),
            Route("/mine/{id:str}/{action:str}", self.act, methods=["POST"]),
            Route("/signout", self.sign_out, methods=["POST"]),
            Route("/", self.show_form),
            Route("/", self.register, methods=["POST"]),
            Route("/link", self.show_link),
            Route("/link", self.send_link, methods=["POST"]),
            Route(link, self.show_token),
            Route(link, self.use_token, methods=["POST"]),
            Route(f"{link}/renew", self.renew, methods=["POST"]),
        ]
        pages = self._pages
        failures = {HTTPException: pages.not_found, NodegateError: pages.failed, 500: pages.server_error}
        app = Starlette(routes=routes, exception_handlers=failures)  # type: ignore[arg-type]
        # Starlette would redirect `/link/` to the untrusted Host header, and without the path prefix.
        app.router.redirect_slashes = False
        return behind_proxies(app, pages, self._settings.trusted_proxies)

    # Handlers for the registration form.

    async def show_form(self, request: Request) -> Response:
        return self._form(request)

    async def register(self, request: Request) -> Response:
        fields = await read_form(request)
        try:
            self._pages.check_csrf(request, fields)
        except Refused as error:
            return self._form(request, 403, values=fields, note=str(error))
        if fields.get("website"):
            # Honeypot: the field is hidden, and bots that fill it in get the normal response.
            return self._pages.sent(fields.get("email", ""))
        try:
            email, check_result = await self._registrar.register(fields, client_of(request))
        except FormErrors as error:
            return self._form(request, 422, values=fields, faults=error.faults)
        if check_result.passed:
            return self._pages.sent(email, check_result)
        return self._form(request, 422, values=fields, check_result=check_result)

    def _form(
        self, request: Request, status: int = 200, *, check_result: CheckResult | None = None, **others: Any
    ) -> Response:
        kinds = {kind: conventions_of(kind).label or kind for kind in self._registrar.kinds}
        port = conventions_of(next(iter(kinds))).port or 443
        return self._pages.form(
            request,
            "form",
            status,
            check_result=check_result,
            kinds=kinds,
            chains=self._chains(),
            example_port=port,
            **others,
        )

    def _chains(self) -> dict[str, str]:
        """The display name of each pool's chain, by kind. Kinds whose chain is unknown are left out."""
        views = self._context.snapshot().health.pools
        chains = {}
        for kind, pool in self._registrar.kinds.items():
            view = views.get(pool)
            if chain := (view and view.chain) or self._context.settings.pool(pool).chain:
                name = adapter_of(kind).criteria.chain_names.get(chain)
                chains[kind] = readable(named_chain(chain, name) or "")
        return chains

    # Handlers for the one-time links that the portal sends by mail.

    async def show_token(self, request: Request) -> Response:
        """Show a button that redeems the link, so that mail scanners, which only open links, do not use it up."""
        purpose, text = _token_of(request)
        _, registration = await self._registrar.read_link(purpose, text)
        heading, message, button = _LINKS[purpose]
        return self._pages.form(
            request,
            "button",
            heading=heading,
            text=message,
            button=button,
            place=registration.url if purpose is Purpose.CONFIRM else "",
            action=f"{self._pages.base}/{purpose.value}/{text}",
        )

    async def use_token(self, request: Request) -> Response:
        """Redeem the link, after the button was pressed."""
        purpose, text = _token_of(request)
        await self._pages.fields(request)
        if purpose is Purpose.CONFIRM:
            with acting(_owner(request)):
                registration = await self._registrar.confirm(text)
            session = self._owners.session(registration)
            note = "?done=confirmed" if registration.state in OPEN else ""
        else:
            session = await self._owners.open(text)
            note = ""
        response = RedirectResponse(f"{self._pages.base}/mine{note}", 303)
        self._pages.set_cookie(response, SESSION_COOKIE, session, life=self._settings.session_life)
        return response

    async def renew(self, request: Request) -> Response:
        purpose, text = _token_of(request)
        await self._pages.fields(request)
        try:
            await self._registrar.renew(purpose, text, client_of(request))
        except FormErrors as error:
            return self._pages.form(request, "link", 422, faults=error.faults)
        # Do not show the e-mail address, because the visitor may merely have found somebody else's expired link.
        return self._pages.sent("the e-mail address that the old one went to")

    async def show_link(self, request: Request) -> Response:
        return self._pages.form(request, "link")

    async def send_link(self, request: Request) -> Response:
        fields = await self._pages.fields(request)
        email = fields.get("email", "")
        if fields.get("website"):
            return self._pages.sent(email)
        try:
            return self._pages.sent(await self._registrar.send_link(email, client_of(request)))
        except FormErrors as error:
            return self._pages.form(request, "link", 422, values=fields, faults=error.faults)

    # Handlers for the page on which owners manage their nodes.

    async def show_mine(self, request: Request) -> Response:
        session = request.cookies.get(SESSION_COOKIE, "")
        if not session:
            return RedirectResponse(f"{self._pages.base}/link", 303)
        try:
            found = await self._owners.owned(session)
        except Refused as error:
            return self._pages.form(request, "link", 403, note=str(error))
        snapshot = self._context.snapshot()
        outdated = self._context.outdated_nodes(snapshot)
        shown = [one for one in found if one.state is not State.UNCONFIRMED]
        nodes = [owned_node(one, snapshot, outdated, self._settings) for one in shown]
        note = _NOTES.get(request.query_params.get("done", ""), "")
        return self._pages.form(request, "mine", email=found[0].email, nodes=nodes, note=note)

    async def act(self, request: Request) -> Response:
        await self._pages.fields(request)
        action = request.path_params["action"]
        with acting(_owner(request)):
            await self._owners.act(request.cookies.get(SESSION_COOKIE, ""), request.path_params["id"], action)
        return RedirectResponse(f"{self._pages.base}/mine?done={_DONE.get(action, '')}", 303)

    async def sign_out(self, request: Request) -> Response:
        await self._pages.fields(request)
        if session := request.cookies.get(SESSION_COOKIE, ""):
            await self._owners.close(session)
        response = RedirectResponse(f"{self._pages.base}/", 303)
        self._pages.delete_cookie(response, SESSION_COOKIE)
        return response


def _owner(request: Request) -> Actor:
    """The audit log's actor for an owner's request. It has no name, because viewers may read events but not e-mail
    addresses; the event's subject identifies the owner."""
    return Actor(ActorType.OWNER, via="portal", address=client_of(request))


def _token_of(request: Request) -> tuple[Purpose, str]:
    """The purpose and token of a link. Raises NotFound for other paths."""
    purpose = {item.value: item for item in _LINKS}.get(request.path_params["purpose"])
    if purpose is None:
        raise NotFound("There is no such page.")
    return purpose, request.path_params["token"]
