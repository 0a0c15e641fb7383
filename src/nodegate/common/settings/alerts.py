"""`[alerts]`: event retention, alert rules and notification channels."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

from pydantic import Field, SecretStr, ValidationInfo, field_validator, model_validator

from nodegate.common.errors import Malformed
from nodegate.common.kind_names import ALERT_CHANNELS, installed_plugins, load, unknown_kind_message
from nodegate.common.settings.checks import Kind, Name, Section
from nodegate.common.settings.mail import Mailbox

SIGNALS: Mapping[str, str] = {
    "node-down": "seconds since a node that should serve went down",
    "node-degraded": "seconds since a node became degraded",
    "node-unknown": "seconds since a node's status became unknown",
    "node-lag": "blocks that a node is behind its own known tip, else behind its pool",
    "node-neighbours": "number of a node's neighbours",
    "node-still": "seconds since a node's height last rose",
    "node-no-height": "1 while a node responds without reporting its height",
    "node-quota": "share of a provider's quota used, 0 to 1, while it exceeds the elapsed share of the day or month",
    "pool-empty": "1 while no node of a pool gets requests",
    "pool-still": "seconds since a pool's height rose, once that is unusually long",
    "pool-chain": "nodes of a pool that are out because of their chain",
    "pool-split": "nodes of a pool whose data is disputed, without a majority that shows which is right",
    "pool-out": "share of a pool's nodes that are down or unknown, 0 to 1",
    "withheld": "changes to a pool that safety checks block",
    "registry-lost": "seconds since the last registry read, while it is unreadable",
    "source-lost": "seconds since the last read of a node source, while it is unreadable",
    "nodes-lost": "nodes that the registry has lost and that are kept until an operator decides",
    "haproxy-lost": "1 while HAProxy does not respond",
    "connections": "share of `gateway.maxconn` in use, 0 to 1",
    "certificate-days": "days until the listener's certificate expires",
    "policy-faults": "policy documents that could not be loaded",
    "peer-lost": "1 while another gateway of the cluster is gone",
    "channel-failed": "seconds since a channel started failing",
}
"""Measurable conditions, each with the value that `above` and `below` are compared with."""

ALERT_EVENTS = (
    "node-added", "node-removed", "intent", "refused", "registry-fault", "haproxy-restarted", "relay-restarted",
    "banned", "unbanned", "block-refused",
    "change-at-risk", "change-lost",
    "key-changed", "policy-applied", "policy-fault", "certificate-refused", "storage-fault", "task-restarted", "started", "stopped", "scaled",
    "scaling-failed", "registered", "registration", "neighbour-dead", "neighbour-back",
    "node-changed", "token-changed", "password-changed", "cache-purged", "silence", "registration-ban", "loss-resolved",
    "reloaded", "reload-failed", "dominant-client", "quorum-failed", "quorum-outvoted",
)  # fmt: skip
"""One-off events: a rule on one of them fires at once and resolves after `clear` seconds."""

SeverityName = Literal["info", "warning", "critical"]

_COMMON_CHANNEL_KEYS = frozenset({"kind", "timeout", "severity", "resolved"})
"""Settings that every kind of channel has."""


def channel_class(kind: str) -> Any:
    """The kind's `nodegate.monitoring.alerting.channels.Channel` class, which declares its settings. None if its
    package fails to load: the channel reports that itself."""
    try:
        return load(ALERT_CHANNELS, kind)
    except Malformed:
        return None


class ChannelSettings(Section):
    """`[alerts.channels.NAME]`: one notification channel."""

    kind: str
    """`email` uses the server in `[mail]`, `slack` works with Slack, Mattermost and Rocket.Chat, `apprise` supports many more services; also `webhook`, `command`, and kinds from plug-ins"""
    to: tuple[Mailbox, ...] = ()
    """For email: the recipients"""
    url: SecretStr | None = None
    """For webhook and slack: the http or https URL to POST alerts to; for apprise: its service URL"""
    url_file: Path | None = None
    """File that holds the URL, for secret URLs such as Slack's"""
    secret: SecretStr | None = None
    """For webhook: the signing key; prefer `secret_file` or a variable"""
    secret_file: Path | None = None
    """File that holds the signing key"""
    command: tuple[str, ...] = ()
    """For command: program and arguments; it gets the alert as JSON on standard input"""
    timeout: float = Field(10.0, gt=0, le=300)
    """Timeout per attempt, in seconds"""
    severity: SeverityName = "warning"
    """Only alerts of at least this severity"""
    resolved: bool = True
    """Also notify when an alert is resolved"""

    @field_validator("kind")
    @classmethod
    def _is_installed(cls, kind: str) -> str:
        if kind not in (known := installed_plugins(ALERT_CHANNELS)):
            raise ValueError(unknown_kind_message(kind, known, "alert channel"))
        return kind

    @field_validator("url")
    @classmethod
    def _is_url(cls, value: SecretStr | None, info: ValidationInfo) -> SecretStr | None:
        channel = channel_class(info.data["kind"]) if "kind" in info.data else None
        if value is not None and channel and (fault := channel.url_fault(value.get_secret_value())):
            raise ValueError(fault)
        return value

    @model_validator(mode="after")
    def _fits_kind(self) -> ChannelSettings:
        if (channel := channel_class(self.kind)) is None:
            return self
        if len([name for name in channel.needs if getattr(self, name)]) != 1:
            required = " or ".join(f"`{name}`" for name in channel.needs)
            both = ", not both" if any(getattr(self, name) for name in channel.needs) else ""
            raise ValueError(f"a channel of kind {self.kind!r} needs {required}{both}")
        allowed = _COMMON_CHANNEL_KEYS.union(channel.needs, channel.takes)
        unexpected = [name for name in sorted({*type(self).model_fields} - allowed) if getattr(self, name)]
        if unexpected:
            raise ValueError(f"a channel of kind {self.kind!r} has no `{unexpected[0]}`")
        if self.secret and self.secret_file:
            raise ValueError("give `secret` or `secret_file`, not both")
        if self.command and not self.command[0]:
            raise ValueError("`command` must begin with a program")
        return self


class RuleSettings(Section):
    """`[alerts.rules.NAME]`: when to alert. A rule named like a shipped one overrides only the keys that it sets."""

    enabled: bool = True
    """False disables a shipped rule"""
    on: tuple[str, ...] = ()
    """Signals or events that trigger the rule; required for a new rule"""
    severity: SeverityName | None = None
    """None: that of the shipped rule, else warning"""
    above: float | None = None
    """The signal's value must be greater"""
    below: float | None = None
    """The signal's value must be smaller"""
    hold: float | None = Field(None, ge=0, le=604_800)
    """Seconds the condition must last before the alert fires; none: 0. Does not apply to events"""
    clear: float | None = Field(None, ge=0, le=604_800)
    """Seconds the condition must be gone before the alert resolves; none: 30, so that a flapping signal is one alert"""
    group: float | None = Field(None, ge=0, le=86_400)
    """Seconds to collect alerts before sending them together; none: `alerts.group`. An alert that fires and resolves within this time is not sent"""
    repeat: float | None = Field(None, ge=60, le=2_592_000)
    """Seconds after which it is sent again; none: `alerts.repeat`"""
    subjects: tuple[str, ...] = ()
    """Patterns such as `node/eu-*`, as `nodegate events` shows subjects; empty: any"""
    pools: tuple[str, ...] = ()
    """Pools that the rule applies to; empty: all"""
    node_kinds: tuple[Kind, ...] = ()
    """Node kinds that the rule applies to; empty: all"""
    channels: tuple[str, ...] = ()
    """Names of channels; empty: all"""
    mutes: tuple[str, ...] = ()
    """Rules to inhibit: while this one fires, they send nothing about the same subject, its pool, or the nodes of that pool"""

    @field_validator("on")
    @classmethod
    def _is_known(cls, names: tuple[str, ...]) -> tuple[str, ...]:
        for name in names:
            if name not in SIGNALS and name not in ALERT_EVENTS:
                raise ValueError(f"{name!r} is not a signal or event; docs/guides/alerts.md lists them")
        return names


class AlertsSettings(Section):
    """`[alerts]`: the event log, and defaults for all alerts."""

    keep_events: int = Field(100_000, ge=100, le=10_000_000)
    """Events kept, and as many audit entries of each type of actor; the oldest are deleted first. 100,000 take about 30 MB"""
    keep_days: float = Field(90.0, gt=0, le=3650)
    """Days that events are kept"""
    default_rules: bool = True
    """Use the shipped rules, whose thresholds come from the IRI playbook; false: only yours"""
    group: float = Field(10.0, ge=0, le=3600)
    """Seconds that a rule collects alerts before it sends them together"""
    repeat: float = Field(86_400.0, ge=60, le=2_592_000)
    """Seconds after which an alert that is still firing is sent again"""
    keep_undelivered: float = Field(259_200.0, ge=60, le=2_592_000)
    """Seconds for which an alert is kept while its channel fails; older ones are dropped"""
    queue: int = Field(1000, ge=1, le=100_000)
    """Maximum alerts queued per channel; the oldest are dropped first"""
    still_after: float | None = Field(None, gt=0, le=86_400)
    """Seconds without a new height after which a pool counts as stalled; none: 20 times its block time, between 1 and 30 minutes"""
    channels: Mapping[Name, ChannelSettings] = Field(default_factory=dict)
    rules: Mapping[Name, RuleSettings] = Field(default_factory=dict)

    @model_validator(mode="after")
    def _channels_exist(self) -> AlertsSettings:
        for name, rule in self.rules.items():
            for channel in rule.channels:
                if channel not in self.channels:
                    raise ValueError(f"rules.{name}.channels: there is no channel {channel!r}")
        return self


def url_fault(text: str) -> str | None:
    """The error in a channel's URL, or None. Never quotes the URL, which may be a secret."""
    try:
        parts = urlsplit(text)
        port = parts.port
    except ValueError:
        return "is not a URL"
    if parts.scheme not in {"http", "https"} or not parts.hostname or port == 0:
        return "must be an http or https URL, such as https://alerts.example.org/hook"
    if not text.isascii() or not text.isprintable() or " " in text:
        return "must have no spaces, control characters or non-ASCII characters"
    return None
