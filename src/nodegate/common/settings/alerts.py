"""`[alerts]`: how long events are kept, the rules of alerts, and the channels that send them."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

from pydantic import Field, SecretStr, ValidationInfo, field_validator, model_validator

from nodegate.common.errors import Malformed
from nodegate.common.kind_names import ALERT_CHANNELS, claims, load, no_kind
from nodegate.common.settings.checks import Kind, Name, Section
from nodegate.common.settings.mail import Mailbox

SIGNALS: Mapping[str, str] = {
    "node-down": "seconds since a node that should serve went down",
    "node-degraded": "seconds since it was degraded",
    "node-unknown": "seconds since anything was known of it",
    "node-lag": "heights that a node is behind the tip it knows, else behind its pool",
    "node-neighbours": "neighbours that a node has",
    "node-still": "seconds since a node's height last rose",
    "node-no-height": "1 while a node answers without telling its height",
    "node-quota": "share of a provider's quota that a node has spent, 0 to 1, while that is more than the share of the day or month that is over",
    "pool-empty": "1 while no node of a pool gets requests",
    "pool-still": "seconds since a pool's height rose, once that is unusually long",
    "pool-chain": "nodes of a pool that are out because of their chain",
    "pool-out": "share of a pool's nodes that are down or unknown, 0 to 1",
    "withheld": "changes of a pool that safety holds back",
    "registry-lost": "seconds since the registry was last read, while it cannot be",
    "source-lost": "seconds since a source of nodes was last read, while it cannot be",
    "nodes-lost": "nodes that the registry has lost and that are kept until somebody decides",
    "haproxy-lost": "1 while HAProxy does not answer",
    "connections": "share of `gateway.maxconn` that clients hold, 0 to 1",
    "certificate-days": "days until the listener's certificate ends",
    "policy-faults": "policy documents that could not be taken",
    "peer-lost": "1 while another gateway of the cluster is gone",
    "channel-failed": "seconds since a channel began to fail",
}
"""What holds for a while and can be measured, with the value that `above` and `below` are compared with."""

OCCURRENCES = (
    "node-added", "node-removed", "intent", "refused", "registry-fault", "haproxy-restarted", "relay-restarted",
    "banned", "unbanned", "block-refused",
    "policy-applied", "policy-fault", "certificate-refused", "storage-fault", "task-restarted", "started", "stopped", "scaled",
    "scaling-failed", "registered", "registration", "neighbour-dead", "neighbour-back",
)  # fmt: skip
"""Events that just happen: a rule on one of them fires at once and ends after `clear` seconds."""

Word = Literal["info", "warning", "critical"]

_ANY_CHANNEL = frozenset({"kind", "timeout", "severity", "resolved"})
"""Settings that every kind of channel has."""


def channel_class(kind: str) -> Any:
    """The class of that kind of channel (`nodegate.monitoring.alerting.channels.Channel`), which knows what settings it
    needs; None for one whose package does not work: the channel itself will tell."""
    try:
        return load(ALERT_CHANNELS, kind)
    except Malformed:
        return None


class ChannelSettings(Section):
    """`[alerts.channels.NAME]`: one way by which alerts leave."""

    kind: str
    """`email` goes through the server of `[mail]`, `slack` is the JSON that Slack, Mattermost and Rocket.Chat take, `apprise` knows many more; there are also `webhook`, `command`, and what other packages bring"""
    to: tuple[Mailbox, ...] = ()
    """For email: who gets the mails"""
    url: SecretStr | None = None
    """For webhook and slack: where alerts are sent by POST, http or https; for apprise: its URL of the service"""
    url_file: Path | None = None
    """File that holds the URL, for those that are secrets themselves, as Slack's are"""
    secret: SecretStr | None = None
    """For webhook: key of the signature; better in `secret_file` or in a variable"""
    secret_file: Path | None = None
    """File that holds the key of the signature"""
    command: tuple[str, ...] = ()
    """For command: program and arguments; it gets the alert as JSON on standard input"""
    timeout: float = Field(10.0, gt=0, le=300)
    """Seconds for one attempt"""
    severity: Word = "warning"
    """Only alerts of at least this severity"""
    resolved: bool = True
    """Also send when an alert is over"""

    @field_validator("kind")
    @classmethod
    def _is_installed(cls, kind: str) -> str:
        if kind not in (known := claims(ALERT_CHANNELS)):
            raise ValueError(no_kind(kind, known, "alert channel"))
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
            words = " or ".join(f"`{name}`" for name in channel.needs)
            both = ", not both" if any(getattr(self, name) for name in channel.needs) else ""
            raise ValueError(f"a channel of kind {self.kind!r} needs {words}{both}")
        allowed = _ANY_CHANNEL.union(channel.needs, channel.takes)
        strange = [name for name in sorted({*type(self).model_fields} - allowed) if getattr(self, name)]
        if strange:
            raise ValueError(f"a channel of kind {self.kind!r} has no `{strange[0]}`")
        if self.secret and self.secret_file:
            raise ValueError("give `secret` or `secret_file`, not both")
        if self.command and not self.command[0]:
            raise ValueError("`command` must begin with a program")
        return self


class RuleSettings(Section):
    """`[alerts.rules.NAME]`: when to alert. A rule of a shipped name changes only what it says itself."""

    enabled: bool = True
    """False switches a shipped rule off"""
    on: tuple[str, ...] = ()
    """Signals or events that the rule looks at; needed for a new rule"""
    severity: Word | None = None
    """None: that of the shipped rule, else warning"""
    above: float | None = None
    """The signal's value must be greater"""
    below: float | None = None
    """The signal's value must be smaller"""
    hold: float | None = Field(None, ge=0, le=604_800)
    """Seconds it must last before the alert fires; none: 0. Not for events, which do not last"""
    clear: float | None = Field(None, ge=0, le=604_800)
    """Seconds it must be over before the alert ends; none: 30, so that a flapping signal is one alert"""
    group: float | None = Field(None, ge=0, le=86_400)
    """Seconds to collect alerts before sending them together; none: `alerts.group`. What fires and ends within this time is not sent"""
    repeat: float | None = Field(None, ge=60, le=2_592_000)
    """Seconds after which it is sent again; none: `alerts.repeat`"""
    subjects: tuple[str, ...] = ()
    """Patterns such as `node/eu-*`, as `nodegate events` shows subjects; empty: any"""
    pools: tuple[str, ...] = ()
    """Pools that it is for; empty: all"""
    node_kinds: tuple[Kind, ...] = ()
    """Kinds of node that it is for; empty: all"""
    channels: tuple[str, ...] = ()
    """Names of channels; empty: all"""
    mutes: tuple[str, ...] = ()
    """Rules about consequences: while this one fires, they send nothing about the same subject, its pool, or the nodes of that pool"""

    @field_validator("on")
    @classmethod
    def _is_known(cls, names: tuple[str, ...]) -> tuple[str, ...]:
        for name in names:
            if name not in SIGNALS and name not in OCCURRENCES:
                raise ValueError(f"{name!r} is no signal or event; docs/alerts.md lists them")
        return names


class AlertsSettings(Section):
    """`[alerts]`: the event log, and what alerts have in common."""

    keep_events: int = Field(100_000, ge=100, le=10_000_000)
    """Events kept; the oldest are deleted first. 100,000 take about 30 MB"""
    keep_days: float = Field(90.0, gt=0, le=3650)
    """Days that events are kept"""
    default_rules: bool = True
    """Use the shipped rules, whose numbers come from the IRI playbook; false: only yours"""
    group: float = Field(10.0, ge=0, le=3600)
    """Seconds that a rule collects alerts before it sends them together"""
    repeat: float = Field(86_400.0, ge=60, le=2_592_000)
    """Seconds after which an alert that goes on is sent again"""
    keep_undelivered: float = Field(259_200.0, ge=60, le=2_592_000)
    """Seconds for which an alert is kept while its channel fails; older ones are dropped"""
    queue: int = Field(1000, ge=1, le=100_000)
    """Most alerts that wait for one channel; the oldest are dropped first"""
    still_after: float | None = Field(None, gt=0, le=86_400)
    """Seconds without a new height after which a pool counts as halted; none: 20 times its usual step, between 1 and 30 minutes"""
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
    """What is wrong with a channel's URL, None when nothing is. The URL is not repeated: it may be a secret."""
    try:
        parts = urlsplit(text)
        port = parts.port
    except ValueError:
        return "is no URL"
    if parts.scheme not in {"http", "https"} or not parts.hostname or port == 0:
        return "must be an http or https URL, such as https://alerts.example.org/hook"
    if not text.isascii() or not text.isprintable() or " " in text:
        return "must have no spaces, control characters or characters beyond ASCII"
    return None
