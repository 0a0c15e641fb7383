"""Registration by owners: the form, its confirmation by mail, and new links."""

from __future__ import annotations

import logging
import secrets
import sqlite3
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace

from nodegate.base.net.addresses import limit_key_of
from nodegate.errors import NodegateError, NotFound, Refused
from nodegate.model import OWNER_LABEL, Instant, Seconds
from nodegate.monitoring.telemetry.events import Kind
from nodegate.settings.companions import portal_pools
from nodegate.settings.mail import checked_mailbox
from nodegate.settings.sections import Settings
from nodegate.web.portal import queries, succession
from nodegate.web.portal.address_rules import url_of
from nodegate.web.portal.advice import sentence
from nodegate.web.portal.check import CheckResult, node_of
from nodegate.web.portal.claims import displaced
from nodegate.web.portal.duplicates import Duplicates
from nodegate.web.portal.gateways import why_unconfirmed
from nodegate.web.portal.lifecycle import probation_weight, registration_event
from nodegate.web.portal.pages import FormErrors, LinkExpired, RateLimited
from nodegate.web.portal.parts import PortalParts
from nodegate.web.portal.records import (
    NOT_ENDED,
    OPEN,
    Grant,
    MailKind,
    Predecessor,
    Registration,
    State,
    mail_to,
    owner_address,
)
from nodegate.web.portal.tokens import Purpose, Token

log = logging.getLogger("nodegate.portal")

HOUR = Seconds(3600.0)
DAY = Seconds(86_400.0)
LINK_USED = "This link has been used; each link works once."
OWNER_SUSPENDED = "its owner is suspended for a false result"


class Registrar:
    """Registers nodes. All methods may raise Unavailable (store, registry)."""

    def __init__(self, parts: PortalParts, wake_outbox: Callable[[], None]) -> None:
        """`wake_outbox` is called to have newly queued mails sent at once."""
        self._parts = parts
        self._context = parts.context
        self._store = parts.store
        self._nodes = parts.nodes
        self._clock = parts.context.clock
        self._settings = parts.context.settings.portal
        self._duplicates = Duplicates(parts.context)
        self.kinds = kinds_of(parts.context.settings)
        self.wake_outbox = wake_outbox

    async def register(self, form: Mapping[str, str], client: str) -> tuple[str, CheckResult]:
        """Validate the form from the IP address `client` and check its node; if both pass, send a mail. Returns the
        e-mail address and the check's result. Only the mail, never the response, reveals whether the owner and address
        are known, new or banned. Raises FormErrors, RateLimited."""
        if form.get("kind"):
            kinds = [form["kind"]]
        else:
            kinds = list(self.kinds)
        validated = {kind: self._validate(form, kind) for kind in kinds}
        valid = {kind: fields for kind, fields in validated.items() if not isinstance(fields, FormErrors)}
        if not valid:
            raise next(fields for fields in validated.values() if isinstance(fields, FormErrors))
        await self._limit_client(client)
        kind, check_result = await self._parts.checker.detect_kind(
            {kind: (url, pool) for kind, (_, url, pool) in valid.items()}, before=self._limit_checks
        )
        email, url, _ = valid[kind]
        await self._start(email, url, kind, check_result)
        return email, check_result

    async def register_gateway(
        self, email: str, url: str, kind: str, grant: Grant, client: str, earlier: Mapping[str, str]
    ) -> CheckResult:
        """Check a volunteer's own nodegate for `nodegate join`. If it passes, store the registration and mail a
        confirmation link. The arguments must already be validated.

        `earlier` maps the names of the gateway's previous API keys to proofs that it issued them. Raises RateLimited,
        and Refused if the pool already has a node at that address.
        """
        await self._limit_client(client)
        check_result = await self._parts.checker.check(
            url, kind, self.kinds[kind], before=self._limit_checks, grant=grant
        )
        await self._start(email, url, kind, check_result, earlier.items())
        return check_result

    async def _start(
        self,
        email: str,
        url: str,
        kind: str,
        check_result: CheckResult,
        earlier: Iterable[tuple[str, str]] = (),
    ) -> None:
        """If a node has passed its check, store its registration and mail the confirmation link to its owner."""
        if not check_result.passed or check_result.address is None:
            return
        await self.limit(
            "There were many registrations from this mail domain",
            f"domain {email.lower().rpartition('@')[2]}",
            self._settings.domain_registrations,
            DAY,
        )
        registration = Registration(
            id=secrets.token_hex(8),
            email=email,
            url=url,
            address=check_result.address,
            counted_as=limit_key_of(check_result.address),
            kind=kind,
            pool=self.kinds[kind],
            grant=check_result.grant,
            state=State.UNCONFIRMED,
            created_at=self._clock.now(),
        )
        foreign = await self._nodes.is_foreign(registration)
        owners = await self._owner_labels()

        def work(db: sqlite3.Connection) -> None:
            named = [(old, proof) for name, proof in earlier if (old := queries.of_key(db, name))]
            predecessors = [
                Predecessor(registration=old, is_proven=True, owner=owners.get(old.node_id or "", ""))
                if succession.replaces(registration, old, proof)
                else Predecessor(registration=old, is_proven=False)
                for old, proof in named
            ]
            queries.save_predecessors(db, registration, predecessors)
            self._save_new(db, registration, foreign=foreign)

        await self._store.transact(work)
        self.wake_outbox()

    async def _limit_client(self, client: str) -> None:
        checks = self._settings.client_checks
        await self.limit("You have had many nodes checked", f"client {limit_key_of(client)}", checks)

    async def _limit_checks(self, addresses: Sequence[str]) -> None:
        """Limit checks by IP address, not by name: one address can have any number of names. Raises RateLimited."""
        for subject in dict.fromkeys(f"node {limit_key_of(address)}" for address in addresses):
            await self.limit("This node was checked many times", subject, self._settings.client_checks)

    async def read_link(self, purpose: Purpose, text: str) -> tuple[Token, Registration]:
        """Look up a link's registration without redeeming the link. Raises Refused for a forged link, and LinkExpired
        if it has expired or was used, or its registration is no longer stored."""
        token = self._parts.signer.read(purpose, text)
        if await self._store.transact(lambda db: queries.link_used(db, token.nonce)):
            raise LinkExpired(LINK_USED)
        if token.expired(self._clock.now()):
            raise LinkExpired("This link has expired.")
        try:
            return token, await self._store.transact(lambda db: queries.get(db, token.subject))
        except NotFound as error:
            raise LinkExpired("The registration that this link belongs to is no longer kept.") from error

    async def confirm(self, text: str) -> Registration:
        """Redeem the token `text` from a confirmation link, so that the node joins or waits for approval. Nothing
        changes if the node is already confirmed, as when the form was sent twice.

        Raises LinkExpired for an expired or used link. Raises Refused for a forged link, or if somebody else has
        registered the node's address in the meantime.
        """
        token, registration = await self.read_link(Purpose.CONFIRM, text)
        foreign = await self._nodes.is_foreign(registration)
        if registration.grant is not None and registration.state is State.UNCONFIRMED and not foreign:
            await self._claim(registration, registration.grant)
        objection = await self._objection(registration) if registration.state is State.UNCONFIRMED else ""
        now = self._clock.now()

        def work(db: sqlite3.Connection) -> tuple[Registration, bool]:
            if not queries.use_link(db, token.nonce, token.expires):
                raise LinkExpired(LINK_USED)
            current = queries.get(db, token.subject)
            if current.state is not State.UNCONFIRMED:
                return current, False  # already confirmed with an earlier mail's link
            other = queries.conflicting(db, current, per_address=self._settings.nodes_per_address)
            banned = queries.banned(db, current)
            if not banned and other and (other.url, other.mailbox) == (current.url, current.mailbox):
                return other, False
            if banned or foreign or other:
                raise Refused(
                    "This node's address has been registered in the meantime, or is not accepted here."
                )
            if len(queries.siblings(db, current)) >= self._settings.nodes_per_owner:
                raise Refused("You have reached the limit of nodes for one owner in the meantime.")
            reason = queries.held(db, current) or objection
            state = State.WAITING if self._settings.approval or reason else State.APPROVED
            confirmed = replace(current, state=state, confirmed_at=now, told_at=None, reason=reason)
            queries.save(db, confirmed)
            if state is State.WAITING:
                queries.add_mail(db, mail_to(confirmed, MailKind.WAITING, now))
            return confirmed, True

        confirmed, is_new = await self._store.transact(work)
        if is_new:
            log.info("registration %s of %s is confirmed: %s", confirmed.id, confirmed.url, confirmed.state)
            self._context.alerting.emit(
                registration_event(confirmed, now, Kind.REGISTERED, was=State.UNCONFIRMED)
            )
            self.wake_outbox()
        return await self.admit(confirmed)

    async def _claim(self, registration: Registration, grant: Grant) -> None:
        """End the registrations that a volunteer's gateway replaces: its own earlier ones, and others at the address
        that it has proven to control. Raises Refused if the gateway no longer confirms its API key `grant`."""
        found = await self._parts.checker.read_grant(registration, grant)
        if not isinstance(found, Grant):
            raise Refused(f"{why_unconfirmed(found)}. If nodegate join has ended, run it again")

        def work(db: sqlite3.Connection) -> dict[Registration, bool]:
            """The registrations to displace, each with whether it belongs to the same owner."""
            other, mine = self._obstacles(db, registration)
            if other or len(mine) >= self._settings.nodes_per_owner or queries.banned(db, registration):
                return {}
            replaced = _replaced(db, registration)
            return {
                each: each in replaced or each.mailbox == registration.mailbox
                for each in self._displaced(db, registration)
            }

        for other, is_own in (await self._store.transact(work)).items():
            reason = "somebody else has proven control of its address"
            if is_own:
                reason = f"its owner replaced it with the gateway {registration.url}"
            await self.release(other, State.REMOVED, reason)

    def _displaced(self, db: sqlite3.Connection, registration: Registration) -> list[Registration]:
        replaced = _replaced(db, registration)
        others = [each for each in queries.listed(db, OPEN) if each not in replaced]
        return replaced + displaced(registration, others, per_address=self._settings.nodes_per_address)

    def _obstacles(
        self, db: sqlite3.Connection, registration: Registration
    ) -> tuple[Registration | None, list[Registration]]:
        """Return what could block a new registration: one that already occupies its URL or address, if any, and the
        owner's others, which count towards the limit per owner. Registrations that the new one would replace are
        ignored."""
        ignored = self._displaced(db, registration)
        other = queries.conflicting(
            db, registration, per_address=self._settings.nodes_per_address, ignored=ignored
        )
        return other, [each for each in queries.siblings(db, registration) if each not in ignored]

    async def release(self, registration: Registration, state: State, reason: str) -> Registration | None:
        """End a registration at the request of whoever controls its node. If an operator had drained or otherwise
        overridden the node, it will need approval to register again."""
        held = await self._nodes.decided_by_operator(registration)
        return await self.end(registration, state, reason, held=held)

    async def _objection(self, registration: Registration) -> str:
        """Return why a new registration needs an operator's approval, such as a suspended owner or a duplicate node; ""
        if nothing speaks against it."""
        if await self._is_suspended(await self.owner_label(registration)):
            return OWNER_SUSPENDED
        if drained := await self._nodes.drained_at(registration):
            return drained
        if inherited := await self._inherited_objection(registration):
            return inherited
        if await self._duplicates.is_in_pool(registration):
            return "this node seems to be in the pool already, at another address"
        return ""

    async def _inherited_objection(self, registration: Registration) -> str:
        nodes = {node.id: node for node in (await self._context.registry.read()).nodes}

        def work(db: sqlite3.Connection) -> str:
            def held(ended: Registration) -> str:
                if queries.banned(db, ended):
                    return "an operator has banned this node"
                return queries.held(db, ended)

            earlier = succession.related(
                registration, queries.predecessors(db, registration), queries.listed(db)
            )
            return succession.inherited_objection(earlier, nodes, held)

        return await self._store.transact(work)

    async def owner_label(self, registration: Registration) -> str:
        """Return the `owner` label for a registration's node. If the owner has or had other nodes, their label is
        reused, since an operator may have changed it. Otherwise it is a pseudonym of the e-mail address."""
        labels = await self._owner_labels()
        siblings, predecessors = await self._store.transact(
            lambda db: (queries.siblings(db, registration), queries.predecessors(db, registration))
        )
        known = [labels.get(each.node_id or "") for each in siblings] + [each.owner for each in predecessors]
        return next(filter(None, known), self._parts.signer.pseudonym(registration.owner))

    async def _owner_labels(self) -> dict[str, str]:
        """The `owner` label of each node in the registry, by node id."""
        return {
            node.id: node.labels.get(OWNER_LABEL, "") for node in (await self._context.registry.read()).nodes
        }

    async def _is_suspended(self, owner: str) -> bool:
        return self._context.suspensions is not None and await self._context.suspensions.has(owner)

    async def admit(self, registration: Registration) -> Registration:
        """Add the node of an approved registration to the registry. If that fails, the registration stays approved, and
        a background job tries again."""
        if registration.state is not State.APPROVED:
            return registration
        now = self._clock.now()
        weight = probation_weight(registration.proven, self._settings)
        try:
            owner = await self.owner_label(registration)
            if await self._is_suspended(owner):
                waiting = await self._store.transact(
                    lambda db: queries.change(
                        db, registration.id, (State.APPROVED,), state=State.WAITING, reason=OWNER_SUSPENDED
                    )
                )
                return waiting or registration
            grpc_port = await self._parts.checker.grpc_port(node_of(registration))
            node = await self._nodes.join(registration, weight, owner, grpc_port)
        except NodegateError as error:
            log.warning("%s cannot join yet: %s", registration.url, error)
            return registration

        def work(db: sqlite3.Connection) -> tuple[Registration, bool]:
            joined = queries.change(
                db,
                registration.id,
                (State.APPROVED,),
                state=State.ACTIVE,
                node_id=node.id,
                weight=node.weight,
                joined_at=now,
                out_since=None,
                told_at=None,
            )
            if joined is None:
                return queries.get(db, registration.id), False
            queries.add_mail(db, mail_to(joined, MailKind.WELCOME, now))
            return joined, True

        joined, is_new = await self._store.transact(work)
        if is_new:
            log.info("%s joins as %s with weight %d", joined.url, node.id, node.weight)
            self.wake_outbox()
        elif joined.state not in OPEN:
            # The registration was ended while its node was being added, so remove the node again.
            await self._nodes.remove(node.id)
        return joined

    async def end(
        self, registration: Registration, state: State, reason: str, *, held: str = ""
    ) -> Registration | None:
        """End a registration, remove its node, and notify its owner. Return None if it has already ended.

        A non-empty `held` makes the node need an operator's approval to register again, and gives the reason.
        """
        if registration.state not in NOT_ENDED:
            return None
        now = self._clock.now()
        by_owner = state in {State.LEFT, State.REMOVED}
        kind = MailKind.REJECTED
        detail = reason
        if by_owner:
            kind = MailKind.REMOVED
            detail = "You removed it yourself." if state is State.LEFT else sentence(reason)
        await self._nodes.remove(registration.node_id, by_owner=by_owner)

        def work(db: sqlite3.Connection) -> Registration | None:
            ended = queries.change(db, registration.id, NOT_ENDED, state=state, reason=reason, ended_at=now)
            if ended is not None:
                queries.hold(db, ended, held, now)
                if ended.confirmed_at is not None:
                    queries.add_mail(db, mail_to(ended, kind, now, detail))
            return ended

        ended = await self._store.transact(work)
        if ended is None:
            return None
        if ended.node_id != registration.node_id:
            # The node was added to the registry while the registration was being ended, so it was not removed above.
            await self._nodes.remove(ended.node_id, by_owner=by_owner)
        if ended.confirmed_at is not None:
            self._context.alerting.emit(registration_event(ended, now, was=registration.state))
        log.info("registration %s of %s is %s: %s", ended.id, ended.url, state, reason or "no reason given")
        self.wake_outbox()
        return ended

    async def send_link(self, email: str, client: str, *, wanted: str = "") -> str:
        """Mail a new confirmation or login link to `email`, if it has a registration. Return the e-mail address either
        way.

        If there are several registrations, the unconfirmed one with the id `wanted` is preferred. Raises FormErrors,
        RateLimited.
        """
        try:
            email = checked_mailbox(email.strip())
        except ValueError as error:
            raise FormErrors({"email": sentence(str(error))}) from error
        now = self._clock.now()
        limit = 3 * self._settings.client_checks
        await self.limit("You have requested too many links", f"links {limit_key_of(client)}", limit)

        def work(db: sqlite3.Connection) -> None:
            if not self._may_mail(db, email.lower(), now):
                return
            found = queries.of_owner(db, email)
            usable = [one for one in found if one.id == wanted and one.state is State.UNCONFIRMED]
            usable += [one for one in found if one.state in OPEN]
            usable += [one for one in found if one.state is State.UNCONFIRMED]
            usable += [one for one in found if one.state not in (*OPEN, State.UNCONFIRMED, State.BANNED)]
            if usable and not queries.banned(db, usable[0]):
                kind = MailKind.CONFIRM if usable[0].state is State.UNCONFIRMED else MailKind.OWNER
                queries.add_mail(db, mail_to(usable[0], kind, now))

        await self._store.transact(work)
        self.wake_outbox()
        return email

    async def renew(self, purpose: Purpose, text: str, client: str) -> None:
        """Mail a new link in place of the expired one whose token is `text`. Raises Refused for a forged token,
        FormErrors if its registration is no longer stored, and RateLimited."""
        token = self._parts.signer.read(purpose, text)
        try:
            registration = await self._store.transact(lambda db: queries.get(db, token.subject))
        except NotFound as error:
            raise FormErrors({"email": "Enter your e-mail address to get a new link."}) from error
        await self.send_link(registration.email, client, wanted=registration.id)

    def _validate(self, form: Mapping[str, str], kind: str) -> FormErrors | tuple[str, str, str]:
        """Validate the form, and return its e-mail address, URL and pool, or else its errors."""
        faults: dict[str, str] = {}
        email = url = ""
        pool = self.kinds.get(kind, "")
        if not pool:
            faults["kind"] = "Choose the kind of your node."
        try:
            email = checked_mailbox(form.get("email", "").strip())
        except ValueError as error:
            faults["email"] = sentence(str(error))
        try:
            path = ""
            if pool:
                path = self._context.settings.pool(pool).upstream_path
            url = url_of(form.get("place", ""), kind=kind, path=path)
        except ValueError as error:
            faults["place"] = sentence(str(error))
        if faults:
            return FormErrors(faults)
        return (email, url, pool)

    def _save_new(self, db: sqlite3.Connection, registration: Registration, *, foreign: bool) -> None:
        """Store a new registration, or mail its owner why that is not possible; banned owners get no mail."""
        now = registration.created_at
        other, mine = self._obstacles(db, registration)
        if registration.grant is not None:
            if queries.of_key(db, registration.grant.name):
                # This API key is registered already, so the gateway has merely repeated its request.
                return
            if other or foreign:
                raise Refused(f"the pool already has a node at {registration.address}; write to its operator")
        if not self._may_mail(db, registration.mailbox, now) or queries.banned(db, registration):
            return
        if other is not None and other.mailbox == registration.mailbox:
            queries.add_mail(db, mail_to(other, MailKind.KNOWN, now))
        elif other is not None or foreign:
            reason = f"{registration.url}: it is registered already, by somebody else"
            queries.add_mail(db, mail_to(registration, MailKind.TAKEN, now, reason))
        elif len(mine) >= self._settings.nodes_per_owner:
            reason = f"{registration.url}: you have registered {len(mine)} nodes, which is the limit"
            queries.add_mail(db, mail_to(registration, MailKind.TAKEN, now, reason))
        else:
            queries.add_mail(db, mail_to(registration, MailKind.CONFIRM, now))
            queries.save(db, registration)

    def _may_mail(self, db: sqlite3.Connection, mailbox: str, now: Instant) -> bool:
        """True if the limit allows another mail to this address. Requests that send no mail are counted too: otherwise
        a faster response would reveal that the address is not registered."""
        limit = self._settings.recipient_mails
        return (
            queries.count_request(db, f"mail {owner_address(mailbox)}", now, limit=limit, window=HOUR) is None
        )

    async def limit(self, what: str, subject: str, limit: int, window: Seconds = HOUR) -> None:
        """Count a request against the rate limit for `subject`, such as a client or a mail domain. Raises RateLimited,
        with the message `what`, if it exceeds `limit` per `window`."""
        now = self._clock.now()
        wait = await self._store.transact(
            lambda db: queries.count_request(db, subject, now, limit=limit, window=window)
        )
        if wait is not None:
            raise RateLimited(what, wait)


def _replaced(db: sqlite3.Connection, registration: Registration) -> list[Registration]:
    """Return the earlier registrations of a volunteer's gateway that its new `registration` replaces: those that have
    not ended, and that it has proven to be its own."""
    proven = (each.registration for each in queries.predecessors(db, registration) if each.is_proven)
    return [each for each in proven if each.state in OPEN]


def kinds_of(settings: Settings) -> dict[str, str]:
    """The pool that a node of each kind joins: the first of `portal.pools` that holds the kind."""
    kinds: dict[str, str] = {}
    for pool in portal_pools(settings):
        declared = (node.kind for node in settings.nodes if node.pool == pool)
        kind = settings.pool(pool).kind or next(declared, None)
        if kind is not None:
            kinds.setdefault(kind, pool)
    return kinds
