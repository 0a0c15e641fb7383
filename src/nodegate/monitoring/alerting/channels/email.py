"""The e-mail channel."""

from __future__ import annotations

import logging
from typing import Any

from nodegate.errors import NodegateError, Refused
from nodegate.monitoring.alerting.notices import as_text
from nodegate.monitoring.alerting.smtp import compose_mail, send
from nodegate.monitoring.outbox import TryLater
from nodegate.ports.channels import Channel, Document
from nodegate.settings.sections import Settings

log = logging.getLogger("nodegate.alerts")


class EmailChannel(Channel):
    """Sends alerts by email, through the server in the `[mail]` settings. Each recipient gets a separate mail, so that
    one bad address does not affect the others."""

    needs = ("to",)

    def __init__(self, *given: Any) -> None:
        super().__init__(*given)
        self._done: dict[str, frozenset[str]] = {}

    @staticmethod
    def missing(settings: Settings) -> str | None:
        if settings.mail.server is not None:
            return None
        return "a channel of kind 'email' needs a mail server: set mail.server"

    async def deliver(self, document: Document, number: str) -> None:
        """Mail the notification to each recipient who did not get it in an earlier attempt. Raises TryLater if a mail
        failed temporarily. Otherwise, raises Refused if a mail was rejected permanently."""
        done = self._done.get(number, frozenset())
        failure: NodegateError | None = None
        refusal: Refused | None = None
        for to in self.settings.to:
            if to in done:
                continue
            message = compose_mail(
                sender=self.mail.sender,
                to=to,
                subject=document["title"],
                text=as_text(document),
                name=f"nodegate on {document['gateway']}",
                headers={"X-Nodegate-Rule": document["rule"], "X-Nodegate-Severity": document["severity"]},
            )
            try:
                await send(message, self.mail)
            except Refused as error:
                refusal = Refused(f"{to}: {error}")
                log.error("an alert will never reach %s", refusal)
            except NodegateError as error:
                failure = error
                continue
            done |= {to}
        if failure is not None:
            self._done[number] = done
            raise TryLater(str(failure), partly_delivered=bool(done)) from failure
        self._done.pop(number, None)
        if refusal is not None:
            raise refusal
