"""The portal's mail queue, stored in its database."""

from __future__ import annotations

import logging
import secrets
from collections.abc import Sequence
from email.message import EmailMessage
from functools import partial

from nodegate.errors import NotFound
from nodegate.model import Instant, Seconds
from nodegate.monitoring.alerting.smtp import compose_mail
from nodegate.monitoring.outbox import Outbox
from nodegate.web.portal import queries
from nodegate.web.portal.parts import PortalParts
from nodegate.web.portal.records import Mail, MailKind, Registration
from nodegate.web.portal.tokens import Purpose

OUTBOX_NAME = "registration-mails"
"""The outbox's name in alerts."""
GIVE_UP_AFTER = Seconds(7 * 86_400.0)
"""Seconds until an undelivered mail is given up; mail servers themselves give up after five days."""


class MailOutbox(Outbox[Mail]):
    """Sends mails. Each is rendered when it is sent, so that its link's lifetime starts then."""

    log = logging.getLogger("nodegate.portal")
    failure_note = "registrations wait, and mails go out later"
    failure_threshold = 2  # a server may defer one recipient and accept the others

    def __init__(self, parts: PortalParts) -> None:
        super().__init__("the registration page's mail", parts.context.clock)
        self._parts = parts
        self._context = parts.context
        self._store = parts.store
        self._sent: list[tuple[Mail, Instant]] = []  # sent, but not recorded yet

    async def run(self) -> None:
        now = self._clock.now()
        waiting = await self._store.transact(lambda db: queries.outbox(db, now))
        if waiting.error:
            # Mails that failed before the daemon restarted are still queued, so report their error again.
            self.fails(waiting.error, now)
        await super().run()

    def works(self) -> None:
        super().works()
        self._context.alerting.outboxes.report(OUTBOX_NAME, "")

    def fails(self, why: str, since: Instant | None = None) -> None:
        """Record a failure, and report it for alerting."""
        super().fails(why, since)
        self._context.alerting.outboxes.report(OUTBOX_NAME, why)

    async def due(self) -> Sequence[Mail]:
        """The mails to try now. Raises Unavailable while sent mails cannot be recorded, so that none is sent twice."""
        await self._record_sent()
        now = self._clock.now()
        return await self._store.transact(lambda db: queries.due_mails(db, now))

    async def send(self, message: Mail) -> None:
        try:
            registration = await self._store.transact(lambda db: queries.get(db, message.registration))
        except NotFound:
            registration = None
        await self._parts.send(self.render(message, registration), self._context.settings.mail)

    async def sent(self, message: Mail) -> None:
        """Dequeue the mail; for a confirmation mail, the time to confirm starts now."""
        self._context.telemetry.count_mail("sent")
        self._sent.append((message, self._clock.now()))
        await self._record_sent()

    async def refused(self, message: Mail, why: str) -> None:
        """Give up on the mail, and keep it only for the operator to see."""
        self.works()  # a wrong recipient address is not a failure of the mail server
        await self._failed(message, why, None)

    async def postpone(self, message: Mail, why: str, until: Instant) -> None:
        """Schedule the next attempt, unless the mail has waited too long."""
        late = self._clock.now() - message.created_at > GIVE_UP_AFTER
        await self._failed(message, why, None if late else until)

    async def _record_sent(self) -> None:
        while self._sent:
            mail, at = self._sent[0]
            await self._store.transact(partial(queries.mail_sent, mail=mail, now=at))
            del self._sent[0]

    async def _failed(self, mail: Mail, error: str, until: Instant | None) -> None:
        self._context.telemetry.count_mail("given up" if until is None else "put off")
        await self._store.transact(lambda db: queries.mail_failed(db, mail.id, error, until))

    def render(self, mail: Mail, registration: Registration | None) -> EmailMessage:
        """Render the mail, with a new link if its template has one. The template's first line is the subject."""
        settings = self._context.settings
        portal = self._context.settings.portal
        purpose = Purpose.CONFIRM if mail.kind is MailKind.CONFIRM else Purpose.OWNER
        nonce = secrets.token_urlsafe(12)
        life = Seconds(portal.link_life)
        token = self._parts.signer.sign(purpose, mail.registration, nonce, now=self._clock.now(), life=life)
        link = f"{portal.public_url}/{purpose.value}/{token}"
        text = self._parts.pages.mail(mail.kind, registration=registration, link=link, detail=mail.detail)
        subject, _, body = text.partition("\n")
        return compose_mail(
            sender=settings.mail.sender,
            to=mail.recipient,
            subject=subject,
            text=body.strip() + "\n",
            name=portal.title,
        )
