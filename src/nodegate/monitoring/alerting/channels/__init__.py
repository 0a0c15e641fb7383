"""Alert channels. Each kind is one class, registered under its name in the entry point group
`nodegate.alert_channels`, so that other packages can add kinds."""

from __future__ import annotations

from nodegate.base.plugins import ALERT_CHANNELS, load
from nodegate.errors import Malformed, NodegateError, Unavailable
from nodegate.model import Instant
from nodegate.monitoring.alerting.notices import test_document
from nodegate.ports.channels import Channel, Document, Environment, inherited_environ
from nodegate.settings.alerts import ChannelSettings
from nodegate.settings.mail import MailSettings
from nodegate.settings.sections import Settings
from nodegate.views.events import TestRow


class _Unusable(Channel):
    """Placeholder for a channel whose package is broken: its alerts stay queued, and the reason is shown."""

    fault = ""

    async def deliver(self, document: Document, number: str) -> None:
        raise Unavailable(self.fault)


def channels_of(settings: Settings, environ: Environment = inherited_environ) -> dict[str, Channel]:
    """Create the configured channels, by name. `environ` supplies the environment of `command` channels."""
    return {name: _channel_of(one, settings.mail, environ) for name, one in settings.alerts.channels.items()}


def _channel_of(settings: ChannelSettings, mail: MailSettings, environ: Environment) -> Channel:
    try:
        channel: Channel = load(ALERT_CHANNELS, settings.kind)(settings, mail, environ)
    except Malformed as error:
        fault = str(error)
    except Exception as error:  # a plug-in may fail in any way
        fault = f"a channel of kind {settings.kind!r} cannot be made: {type(error).__name__}: {error}"
    else:
        return channel
    unusable = _Unusable(settings)
    unusable.fault = fault
    return unusable


async def try_channel(name: str, channel: Channel, gateway: str, now: Instant) -> TestRow:
    try:
        await channel.deliver(test_document(name, gateway, now), f"test-{now:.3f}")
    except NodegateError as error:
        return TestRow(channel=name, ok=False, text=str(error))
    return TestRow(channel=name, ok=True, text="taken")


def on_one_line(text: str) -> str:
    """Flatten a receiver's or program's output to one printable line, for messages and logs."""
    return " ".join("".join(char if char.isprintable() else " " for char in text).split())
