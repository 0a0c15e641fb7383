"""The portal's JSON API, with which a volunteer's own nodegate joins a pool, leaves it, or asks for its status.

It needs no login, because a request is not believed: the portal asks the volunteer's gateway about its API key, and
acts on that response. A gateway that has changed its address cannot be asked. It can end its old registration by
sending a proof that it has issued the key.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from typing import Any

from pydantic import BaseModel
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from nodegate.base.net.addresses import is_address, limit_key_of, url_host_port
from nodegate.base.text.formats import readable
from nodegate.errors import Conflict, Malformed, NodegateError, Refused
from nodegate.model.actor import Actor, ActorType
from nodegate.model.api_keys import KEY_PREFIX
from nodegate.monitoring.telemetry.audit import acting
from nodegate.nodes.joining.messages import DEFAULT_CAPACITY, Member, Offer, key_name_prefix
from nodegate.settings.mail import checked_mailbox
from nodegate.web.api.bodies import read_form
from nodegate.web.portal import queries, succession
from nodegate.web.portal.address_rules import gateway_url_of
from nodegate.web.portal.advice import Advice
from nodegate.web.portal.check import needs_other_address
from nodegate.web.portal.gateways import refusing_rule, why_unconfirmed
from nodegate.web.portal.nodes import with_key
from nodegate.web.portal.owners import owned_node
from nodegate.web.portal.pages import client_of, log
from nodegate.web.portal.parts import PortalParts
from nodegate.web.portal.records import NOT_ENDED, OPEN, Grant, Registration, State
from nodegate.web.portal.registrations import Registrar

_SECRET = re.compile(rf"{KEY_PREFIX}[A-Za-z0-9]{{20,64}}")
"""The format of an API key's secret. Other strings are refused, because a node's key can also be a reference to a file
or an environment variable of this gateway."""

_WITHDRAWN = frozenset({"key-revoked", "key-expired"})
"""Refusal rules which mean that the owner has withdrawn the key. `key-unknown` does not, because the owner may be about
to restore a backup."""


class Members:
    def __init__(self, parts: PortalParts, registrar: Registrar) -> None:
        self._parts = parts
        self._context = parts.context
        self._store = parts.store
        self._settings = parts.context.settings.portal
        self._page = self._settings.public_url or ""
        self._registrar = registrar

    def routes(self) -> list[Route]:
        return [
            Route("/api/offer", partial(_as_json, self._offer)),
            Route("/api/members", partial(_as_json, self._join), methods=["POST"]),
            Route("/api/members/{name}", partial(_as_json, self._show)),
            Route("/api/members/{name}/refresh", partial(_as_json, self._refresh), methods=["POST"]),
        ]

    async def refresh(self, registration: Registration) -> str:
        """Ask a volunteer's nodegate about the API key that it has given the pool. Store the key's current call rate,
        or end the registration if the key was revoked or has expired. Return why the key could not be checked, or
        ""."""
        if registration.grant is None or registration.state not in NOT_ENDED:
            return ""
        found = await self._parts.checker.read_grant(registration, registration.grant)
        if not isinstance(found, Grant):
            if refusing_rule(found) not in _WITHDRAWN:
                return why_unconfirmed(found)
            await self._withdraw(registration)
        elif found != registration.grant:
            await self._save_grant(registration, found)
        return ""

    async def _save_grant(self, registration: Registration, grant: Grant) -> None:
        if registration.node_id is not None:
            await self._parts.nodes.change(registration.node_id, partial(with_key, grant=grant))
        await self._store.transact(lambda db: queries.change(db, registration.id, NOT_ENDED, grant=grant))

    async def _take_secret(self, registration: Registration, grant: Grant, secret: str) -> str:
        """Store the new `secret` of a volunteer's rotated API key, if the volunteer's gateway accepts it. Return why it
        was not accepted, or "".

        A wrong secret does not end the registration, because anybody can send one.
        """
        if not _SECRET.fullmatch(secret):
            raise Refused("this is not the secret of a key")
        offered = replace(grant, secret=secret)
        found = await self._parts.checker.read_grant(replace(registration, grant=offered), offered)
        if not isinstance(found, Grant):
            return why_unconfirmed(found)
        await self._save_grant(registration, found)
        return ""

    async def _refresh_moved(self, registration: Registration) -> str:
        """Check the API key of a volunteer's nodegate, and handle a change of that gateway's address if the check
        fails. Return why the key could not be checked, or ""."""
        problem = await self.refresh(registration)
        if not problem or registration.state not in OPEN or is_address(url_host_port(registration.url)[0]):
            return problem
        with suppress(Conflict):
            await self.follow_name(registration)
        current = await self._store.transact(lambda db: queries.get(db, registration.id))
        return problem if current.address == registration.address else await self.refresh(current)

    async def follow_name(self, registration: Registration) -> None:
        """Move a registered node to the new IP address that its host name resolves to, if it passes the registration
        check there. Raises Conflict if the new address is banned or taken."""
        addresses = await self._parts.checker.addresses(registration.url)
        if isinstance(addresses, Advice):
            return
        if not await needs_other_address(registration.address, addresses, registration.url):
            return
        check_result = await self._parts.checker.check(
            registration.url, registration.kind, registration.pool, grant=registration.grant
        )
        address = check_result.address
        if (
            not check_result.passed
            or address is None
            or address == registration.address
            or registration.node_id is None
        ):
            return
        changes: dict[str, Any] = {"address": address, "counted_as": limit_key_of(address)}
        moved = replace(registration, **changes)

        def check(db: sqlite3.Connection) -> None:
            if queries.banned(db, moved) or queries.conflicting(
                db, moved, per_address=self._settings.nodes_per_address
            ):
                raise Conflict(f"{address} is banned or taken")

        await self._store.transact(check)
        # Write the registry before the portal's database. If the second write fails, the next check still sees the old
        # address there, and repeats both.
        await self._parts.nodes.change(registration.node_id, lambda held: replace(held, address=address))
        await self._store.transact(lambda db: queries.change(db, registration.id, tuple(State), **changes))
        log.info("%s has moved from %s to %s", registration.node_id, registration.address, address)

    async def _withdraw(self, registration: Registration) -> None:
        if not await self._store.transact(lambda db: queries.delete_unconfirmed(db, registration.id)):
            await self._registrar.release(
                registration, State.LEFT, "its owner's gateway has withdrawn the key"
            )

    async def _offer(self, request: Request) -> Offer:
        views = self._context.snapshot().health.pools
        chains = {
            kind: readable(views[pool].chain) if pool in views else None
            for kind, pool in self._registrar.kinds.items()
        }
        return Offer(
            page=self._page, title=self._settings.title, chains=chains, client=ip_address(client_of(request))
        )

    async def _join(self, request: Request) -> Member:
        try:
            form = await read_form(request)
            email = checked_mailbox(form.get("email", ""))
            url = gateway_url_of(form.get("url", ""))
        except (ValueError, Malformed) as error:
            raise Refused(str(error)) from error
        kind = form.get("kind", "")
        if kind not in self._registrar.kinds:
            raise Refused(f"this pool takes only {', '.join(self._registrar.kinds)} nodes")
        grant = Grant(name=form.get("name", ""), secret=form.get("secret", ""), capacity=DEFAULT_CAPACITY)
        if not _SECRET.fullmatch(grant.secret) or not grant.name.startswith(
            key_name_prefix(self._page, url, email)
        ):
            raise Refused("this key was not made for this pool, gateway and e-mail address")
        result = await self._registrar.register_gateway(
            email, url, kind, grant, client_of(request), succession.parse_earlier(form.get("earlier", ""))
        )
        if not result.passed:
            raise Refused("\n".join(f"{each.text}\n{each.remedy}" for each in result.advice if each.blocking))
        return Member()

    async def _show(self, request: Request) -> Member:
        """Return the status of the registration that has the API key named in the URL. An unconfirmed one is reported
        as missing, so that the response does not reveal whether a ban or a limit has blocked it."""
        registration = await self._find(request)
        if registration is None or registration.confirmed_at is None:
            return Member()
        shown = owned_node(registration, self._context.snapshot(), outdated={}, settings=self._settings)
        text = shown["description"]
        if shown["reasons"]:
            text += f" Reason: {'; '.join(shown['reasons'])}"
        return Member(state=registration.state, status=shown["status"], text=text)

    async def _refresh(self, request: Request) -> Member:
        client = client_of(request)
        limit = 3 * self._settings.client_checks
        await self._registrar.limit("You have sent many changes", f"refresh {limit_key_of(client)}", limit)
        registration = await self._find(request)
        if registration is None or registration.grant is None:
            return Member()
        try:
            form = await read_form(request) if "content-type" in request.headers else {}
        except Malformed as error:
            raise Refused(str(error)) from error
        problem = ""
        with acting(Actor(ActorType.OWNER, via="portal", address=client)):
            if succession.is_proof(registration, form.get("proof", "")):
                await self._withdraw(registration)
            elif "secret" in form and registration.state in NOT_ENDED:
                problem = await self._take_secret(registration, registration.grant, form["secret"])
            else:
                problem = await self._refresh_moved(registration)
        member = await self._show(request)
        if not member.is_open:
            return member
        return member.model_copy(update={"problem": readable(problem)})

    async def _find(self, request: Request) -> Registration | None:
        return await self._store.transact(lambda db: queries.of_key(db, request.path_params["name"]))


async def _as_json(handle: Callable[[Request], Awaitable[BaseModel]], request: Request) -> Response:
    try:
        return JSONResponse((await handle(request)).model_dump(mode="json"))
    except Refused as error:
        return JSONResponse({"error": readable(str(error))}, error.code)
    except NodegateError as error:
        # This error's message is meant for operators, so log it and send the caller a generic one.
        log.warning("the portal cannot serve a gateway's request: %s", error)
        return JSONResponse({"error": "it has a problem just now; try again in a minute"}, 503)
