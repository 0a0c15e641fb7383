"""The apprise channel: ntfy, Telegram, Teams, PagerDuty, Discord, Matrix and many other services."""

from __future__ import annotations

import asyncio
import logging
import re
from importlib.util import find_spec
from typing import TYPE_CHECKING

from nodegate.base.text.redaction import Redactor, with_url_parts
from nodegate.errors import Unavailable, install_command
from nodegate.monitoring.alerting.channels import on_one_line
from nodegate.monitoring.alerting.notices import as_text
from nodegate.ports.channels import Channel, Document
from nodegate.settings.sections import Settings

if TYPE_CHECKING:
    from apprise import Apprise

_TYPES = {"critical": "failure", "warning": "warning", "info": "info"}


class AppriseChannel(Channel):
    """One service, identified by its apprise URL."""

    @staticmethod
    def url_fault(url: str) -> str | None:
        """Check only the syntax: loading all apprise plug-ins takes a second."""
        if re.match(r"[A-Za-z0-9]+://\S", url):
            return None
        return "must be an apprise URL, such as ntfys://ntfy.example.org/alerts"

    @staticmethod
    def missing(settings: Settings) -> str | None:
        if find_spec("apprise") is not None:
            return None
        return f"a channel of kind 'apprise' needs the extra `alerts`: {install_command('apprise>=2.4,<3')}"

    async def deliver(self, document: Document, number: str) -> None:
        """Send the notification through apprise. Raises Unavailable, with apprise's message, unless the service accepts
        it within the channel's configured timeout."""
        url = self.url()
        apprise = await asyncio.to_thread(_load, url)
        title, _, text = as_text(document).partition("\n")
        resolved = document["status"] == "resolved"
        result = await apprise.async_notify(
            title=title,
            body=text.strip() or title,
            body_format="text",
            timeout=self.settings.timeout,
            notify_type="success" if resolved else _TYPES[document["severity"]],
        )
        if not result:
            message = "; ".join(entry.message for entry in result.logs()) or "the service did not accept it"
            raise Unavailable(on_one_line(Redactor(known=with_url_parts((url,)))(message))[:300])


def _load(url: str) -> Apprise:
    """An Apprise instance with this one service. Raises Unavailable for an unsupported URL."""
    from apprise import Apprise, AppriseAsset

    # Silence apprise's logger: our error includes its message, which the logger would repeat at each attempt.
    logging.getLogger("apprise").propagate = False
    services = Apprise(asset=AppriseAsset(app_id="nodegate", app_desc="nodegate"))
    if not services.add(url):
        raise Unavailable(f"apprise knows no service with such a URL: {url.partition('://')[0]}://…")
    return services
