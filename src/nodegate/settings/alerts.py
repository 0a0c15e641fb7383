"""`[alerts]`: event retention, alert rules and notification channels."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

from pydantic import Field, SecretStr, ValidationInfo, field_validator, model_validator

from nodegate.base.plugins import ALERT_CHANNELS, installed_plugins, load, unknown_kind_message
from nodegate.errors import Malformed
from nodegate.settings.checks import Kind, Name, Section
from nodegate.settings.mail import Mailbox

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
    "pool-untrusted": "trusted nodes of a pool, while all are stalled or down and third parties serve",
    "pool-preference": "trusted nodes of a pool that have lost the preference for a class of calls",
    "pool-history": "trusted nodes of a pool that are down, and alone have some of its old data",
    "pool-indexes": "1 while no node of a pool has complete indexes of current state",
    "pool-split": "nodes of a pool whose data is disputed, without a majority that shows which is right",
    "pool-doubt": "nodes of a pool whose data or finality differ from the others', and that stay in service",
    "pool-out": "share of a pool's nodes that are down or unknown, 0 to 1",
    "withheld": "changes to a pool that safety checks block",
    "registry-lost": "seconds since the last registry read, while it is unreadable",
    "source-lost": "seconds since the last read of a node source, while it is unreadable",
    "data-lost": "1 after Consul or Kubernetes has lost data or gone back in time, until an operator decides",
    "nodes-lost": "nodes that the registry has lost and that are kept until an operator decides",
    "haproxy-lost": "1 while HAProxy does not respond",
    "connections": "share of `gateway.maxconn` in use, 0 to 1",
    "certificate-days": "days until the listener's certificate expires",
    "policy-faults": "policy documents that could not be loaded",
    "registration-refused": "1 for 15 minutes after a local validator's registration was refused",
    "peer-lost": "1 while another gateway of the cluster is gone",
    "channel-failed": "seconds since a channel started failing",
}
"""The conditions that an alert rule can watch. Each maps to a description of its measured value, which a rule compares
with its thresholds `above` and `below`."""

ALERT_EVENTS = (
    "node-added", "node-removed", "intent", "refused", "registry-fault", "haproxy-restarted", "relay-restarted",
    "daemon-hung",
    "banned", "unbanned", "change-at-risk",
    "key-changed", "policy-applied", "policy-fault", "certificate-refused", "storage-fault", "task-restarted", "started", "stopped", "scaled",
    "scaling-failed", "registered", "registration", "neighbour-dead", "neighbour-back",
    "neighbour-added", "neighbour-removed",
    "node-changed", "token-changed", "password-changed", "cache-purged", "silence", "registration-ban", "loss-resolved",
    "reloaded", "reload-failed", "dominant-client", "quorum-failed", "quorum-outvoted", "cache-mismatch",
    "connections-refused",
    "plan-changed", "key-quota-warning", "key-quota-exhausted", "key-expiring",
    "owner-suspended", "suspension-lifted",
)  # fmt: skip
"""One-off events: a rule on one of them fires at once and resolves after `clear` seconds."""

SeverityName = Literal["info", "warning", "critical"]

_COMMON_CHANNEL_KEYS = frozenset({"kind", "timeout", "severity", "resolved"})
"""Settings that every kind of channel has."""


def channel_class(kind: str) -> Any:
    """Load the class that implements this `kind` of alert channel, and declares its settings (see
    `nodegate.monitoring.alerting.channels.Channel`). Returns None if its package fails to load; the channel reports
    that error itself."""
    try:
        return load(ALERT_CHANNELS, kind)
    except Malformed:
        return None


class ChannelSettings(Section):
    """A notification channel for [alerts](guides/alerts.md)."""

    kind: str
    """Type of the channel: `email` (through [`[mail]`](#mail)), `webhook`, `slack` (also for Mattermost and
    Rocket.Chat), `apprise` (many other services), `command`, or one from a plug-in."""
    to: tuple[Mailbox, ...] = ()
    """Recipients of an `email` channel."""
    url: SecretStr | None = None
    """The HTTP or HTTPS URL to which a `webhook` or `slack` channel posts, or the service URL of an `apprise`
    channel."""
    url_file: Path | None = None
    """File with the URL. Use it instead of `url` if the URL is a secret, as Slack's is."""
    secret: SecretStr | None = None
    """Key with which a `webhook` channel signs its requests. Prefer `secret_file` or an environment variable."""
    secret_file: Path | None = None
    """File with the signing key."""
    command: tuple[str, ...] = ()
    """Program and arguments of a `command` channel. The program receives the alert as JSON on standard input."""
    timeout: float = Field(10.0, gt=0, le=300)
    """Seconds that each delivery attempt may take."""
    severity: SeverityName = "warning"
    """Lowest severity that the channel receives."""
    resolved: bool = True
    """Also send a notification when an alert is resolved."""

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
    """A rule that raises an [alert](guides/alerts.md). A rule with the name of a shipped one overrides only the
    keys that it sets."""

    enabled: bool = True
    """Set it to false to disable a shipped rule."""
    on: tuple[str, ...] = ()
    """Signals or events that trigger the rule. Required for a new rule."""
    severity: SeverityName | None = None
    """Severity of the alert. If unset, it is that of the shipped rule, or `warning` for a new one."""
    above: float | None = None
    """Fire only while the signal's value is greater than this."""
    below: float | None = None
    """Fire only while the signal's value is less than this."""
    hold: float | None = Field(None, ge=0, le=604_800)
    """Seconds that the condition must last before the alert fires. It does not apply to events. A new rule has 0."""
    clear: float | None = Field(None, ge=0, le=604_800)
    """Seconds that the condition must be absent before the alert resolves. A new rule has 30, so that a flapping
    signal causes only one alert."""
    group: float | None = Field(None, ge=0, le=86_400)
    """Seconds for which alerts are collected into one notification. An alert that fires and resolves within this
    time is not sent. If unset, `alerts.group` applies."""
    repeat: float | None = Field(None, ge=60, le=2_592_000)
    """Seconds after which an alert that is still firing is sent again. If unset, `alerts.repeat` applies."""
    subjects: tuple[str, ...] = ()
    """Limit the rule to subjects that match these patterns, such as `node/eu-*`. `nodegate events --json` shows the
    subjects."""
    pools: tuple[str, ...] = ()
    """Limit the rule to these pools."""
    node_kinds: tuple[Kind, ...] = ()
    """Limit the rule to these node kinds."""
    channels: tuple[str, ...] = ()
    """Channels that receive the alert. If empty, all do."""
    mutes: tuple[str, ...] = ()
    """Rules to inhibit. While this rule fires, they send nothing about the same subject, its pool, or the nodes of
    that pool."""

    @field_validator("on")
    @classmethod
    def _is_known(cls, names: tuple[str, ...]) -> tuple[str, ...]:
        for name in names:
            if name not in SIGNALS and name not in ALERT_EVENTS:
                raise ValueError(f"{name!r} is not a signal or event; docs/reference/alerts.md lists them")
        return names


class AlertsSettings(Section):
    """Retention of [events](reference/event-kinds.md), and defaults for all [alerts](guides/alerts.md)."""

    keep_events: int = Field(100_000, ge=100, le=10_000_000)
    """Number of events to keep; the oldest are deleted first. The same number of audit log entries is kept for each
    type of actor. 100,000 events take about 30 MB."""
    keep_days: float = Field(90.0, gt=0, le=3650)
    """Days for which events are kept."""
    default_rules: bool = True
    """Use the shipped alert rules, whose thresholds come from the IRI playbook. If false, only your own rules
    apply."""
    group: float = Field(10.0, ge=0, le=3600)
    """Seconds for which a rule collects alerts before it sends them in one notification."""
    repeat: float = Field(86_400.0, ge=60, le=2_592_000)
    """Seconds after which an alert that is still firing is sent again."""
    keep_undelivered: float = Field(259_200.0, ge=60, le=2_592_000)
    """Seconds for which an alert is retried while its channel fails. Older alerts are dropped."""
    queue: int = Field(1000, ge=1, le=100_000)
    """Maximum number of queued alerts per channel. The oldest are dropped first."""
    still_after: float | None = Field(None, gt=0, le=86_400)
    """Seconds without a new block after which a pool counts as stalled. If unset, it is 20 times the pool's block
    time, but between 1 and 30 minutes, and at least its kind's `min_stall`."""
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
