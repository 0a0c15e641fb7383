"""The base class of alert channels. Plug-ins register a subclass in the entry point group `nodegate.alert_channels`."""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, ClassVar

from pydantic import SecretStr

from nodegate.base.files.text import UnusableFile, read_text
from nodegate.base.text.redaction import subprocess_environ
from nodegate.errors import Unavailable
from nodegate.settings.alerts import ChannelSettings, url_fault
from nodegate.settings.mail import MailSettings
from nodegate.settings.sections import Settings

Document = Mapping[str, Any]
"""A notification. docs/reference/alerts.md lists its fields."""

Environment = Callable[[], Mapping[str, str]]
"""A function that returns the environment for child processes. It is called each time, because variables with nodes'
API keys are left out, and nodes can be added at any time."""


def inherited_environ() -> Mapping[str, str]:
    return subprocess_environ(os.environ)


class Channel(ABC):
    """The base class of alert channels. An instance sends notifications to one receiver, such as a webhook.

    A subclass describes its settings with `needs`, `takes`, `url_fault` and `missing`. Invalid settings are rejected
    with their line number before a channel is created.
    """

    needs: ClassVar[tuple[str, ...]] = ("url", "url_file")
    """The settings that can name this channel's receiver; the operator must set exactly one of them.

    Choose from `url`, `url_file`, `to` and `command`. A `url` may have any scheme that `url_fault` accepts. Any other
    setting must first be added to `nodegate.settings.alerts.ChannelSettings`.
    """
    takes: ClassVar[tuple[str, ...]] = ()
    """The optional settings that this kind of channel accepts, besides `timeout`, `severity` and `resolved`, which all
    channels accept."""

    def __init__(
        self,
        settings: ChannelSettings,
        mail: MailSettings = MailSettings(),  # noqa: B008 -- frozen
        environ: Environment = inherited_environ,
    ) -> None:
        """Create a channel from its `settings`. Channels that send email use the server in `mail`. Channels that run a
        program get its environment from `environ`."""
        self.settings = settings
        self.mail = mail
        self.environ = environ

    @staticmethod
    def url_fault(url: str) -> str | None:
        """Validate the URL; return the problem or None. The message omits the URL, which may be secret."""
        return url_fault(url)

    @staticmethod
    def missing(settings: Settings) -> str | None:
        """Describe a missing setting or dependency; None if there is none."""
        return None

    @abstractmethod
    async def deliver(self, document: Document, number: str) -> None:
        """Send one notification to the receiver.

        `document` describes several alerts, or none if it is a test. Its `title` is one line and its `text` is the full
        message; docs/reference/alerts.md lists all fields. `number` identifies the delivery, and is the same for every
        attempt.

        Raises NodegateError if the receiver does not accept it. The delivery is then retried, unless the error is
        Refused.
        """

    def url(self) -> str:
        """The URL, read at each use, so that a changed file needs no restart. Raises Unavailable."""
        url = read_secret(self.settings.url, self.settings.url_file) or ""
        if (fault := self.url_fault(url)) is not None:
            raise Unavailable(f"{self.settings.url_file}: {fault}")
        return url


def read_secret(value: SecretStr | None, file: Path | None) -> str | None:
    """Read a secret from the settings, or from the file that they name. Raises Unavailable."""
    if file is None:
        if value is None:
            return None
        return value.get_secret_value()
    try:
        return read_text(file).strip()
    except UnusableFile as error:
        raise Unavailable(f"{file}: {error}") from error
