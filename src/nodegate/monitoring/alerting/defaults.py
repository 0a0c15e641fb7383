"""The alert rules that nodegate ships, and their merging with the operator's rules. Pure.

Where possible, the thresholds are those in `alert.rules.yml` of the IRI playbook, a long-used installer for IRI nodes.
The playbook's rules for CPU, memory and disk are left to the host's own exporter; see docs/guides/monitoring.md.
Thresholds in milestones and neighbours apply only to IRI, because other chains behave differently.
"""

from __future__ import annotations

from dataclasses import fields, replace
from typing import Any

from nodegate.base.chains import JSON_RPC_DEFAULT, ORIGINAL_KIND
from nodegate.base.documents import Document
from nodegate.errors import BadDocument, Fault
from nodegate.model import Seconds
from nodegate.monitoring.alerting.rules import Rule
from nodegate.monitoring.telemetry.events import Severity
from nodegate.settings.alerts import ALERT_EVENTS, AlertsSettings

_HOUR = Seconds(3600.0)
_MINUTE = Seconds(60.0)
_CRITICAL = Severity.CRITICAL
_PLAYBOOK = (ORIGINAL_KIND,)

DEFAULT_RULES: tuple[Rule, ...] = (
    # The IRI playbook's alert InstanceDown: down for a minute.
    Rule(name="node-down", on=("node-down", "node-unknown"), hold=_MINUTE, severity=_CRITICAL,
         mutes=("node-lag", "node-lag-critical", "few-neighbours", "many-neighbours", "many-neighbours-critical",
                "node-still", "node-no-height", "withheld")),
    # IRI playbook: the solid milestone lags by more than 5, or more than 10, for an hour.
    Rule(name="node-lag", on=("node-lag",), above=5, hold=_HOUR, node_kinds=_PLAYBOOK),
    Rule(name="node-lag-critical", on=("node-lag",), above=10, hold=_HOUR, node_kinds=_PLAYBOOK,
         severity=_CRITICAL, mutes=("node-lag",)),
    # IRI playbook: fewer than 2 neighbours for a minute; more than 11, or more than 15, for an hour.
    Rule(name="few-neighbours", on=("node-neighbours",), below=2, hold=_MINUTE, node_kinds=_PLAYBOOK),
    Rule(name="many-neighbours", on=("node-neighbours",), above=11, hold=_HOUR, node_kinds=_PLAYBOOK),
    Rule(name="many-neighbours-critical", on=("node-neighbours",), above=15, hold=_HOUR, node_kinds=_PLAYBOOK,
         severity=_CRITICAL, mutes=("many-neighbours",)),
    # As in the IRI playbook: alert once a node's height has not risen for 30 minutes, plus a hold time of one minute.
    Rule(name="node-still", on=("node-still",), above=1800, hold=_MINUTE, severity=_CRITICAL),
    # As in the IRI playbook: alert once a node has reported no height for two minutes.
    Rule(name="node-no-height", on=("node-no-height",), hold=Seconds(120.0), node_kinds=(*_PLAYBOOK, JSON_RPC_DEFAULT),
         severity=_CRITICAL),
    # The rules from here on do not come from the IRI playbook. The Prometheus rules that `nodegate render prometheus`
    # generates have the same conditions.
    Rule(name="node-quota", on=("node-quota",), above=0.8),
    Rule(name="pool-empty", on=("pool-empty",), hold=Seconds(5.0), severity=_CRITICAL,
         mutes=("node-down", "node-lag", "node-lag-critical", "node-still", "node-no-height", "withheld")),
    Rule(name="pool-still", on=("pool-still",), severity=_CRITICAL),
    Rule(name="pool-chain", on=("pool-chain",), hold=Seconds(5.0)),
    Rule(name="pool-untrusted", on=("pool-untrusted",), hold=Seconds(5.0), severity=_CRITICAL),
    Rule(name="pool-preference", on=("pool-preference",)),
    Rule(name="pool-history", on=("pool-history",), hold=Seconds(5.0), severity=_CRITICAL),
    Rule(name="pool-indexes", on=("pool-indexes",), hold=Seconds(5.0), severity=_CRITICAL),
    Rule(name="pool-split", on=("pool-split",), hold=Seconds(5.0), severity=_CRITICAL),
    Rule(name="pool-doubt", on=("pool-doubt",)),
    Rule(name="withheld", on=("withheld",), hold=Seconds(600.0)),
    Rule(name="registry-lost", on=("registry-lost",), hold=_MINUTE),
    Rule(name="registry-stale", on=("registry-lost",), above=300, severity=_CRITICAL, mutes=("registry-lost",)),
    Rule(name="source-lost", on=("source-lost",), hold=_MINUTE),
    Rule(name="data-lost", on=("data-lost",), severity=_CRITICAL),
    Rule(name="nodes-lost", on=("nodes-lost",), hold=_MINUTE, severity=_CRITICAL),
    Rule(name="haproxy-lost", on=("haproxy-lost",), hold=Seconds(5.0), severity=_CRITICAL,
         mutes=("haproxy-restarted",)),
    Rule(name="haproxy-restarted", on=("haproxy-restarted",), clear=Seconds(300.0)),
    Rule(name="daemon-hung", on=("daemon-hung",), clear=Seconds(300.0)),
    Rule(name="relay-restarted", on=("relay-restarted",), clear=Seconds(300.0)),
    Rule(name="cache-mismatch", on=("cache-mismatch",), clear=Seconds(600.0)),
    Rule(name="owner-suspended", on=("owner-suspended",), severity=_CRITICAL, clear=_HOUR),
    Rule(name="connections", on=("connections",), above=0.9, hold=Seconds(10.0), severity=_CRITICAL),
    Rule(name="connections-refused", on=("connections-refused",), clear=Seconds(600.0)),
    Rule(name="certificate", on=("certificate-days",), below=14, repeat=Seconds(86_400.0)),
    Rule(name="certificate-critical", on=("certificate-days",), below=3, repeat=Seconds(21_600.0),
         severity=_CRITICAL, mutes=("certificate",)),
    Rule(name="certificate-refused", on=("certificate-refused",), clear=Seconds(300.0)),
    Rule(name="storage-fault", on=("storage-fault",), clear=Seconds(600.0)),
    Rule(name="policy-faults", on=("policy-faults",), severity=_CRITICAL),
    Rule(name="registration-refused", on=("registration-refused",), severity=_CRITICAL),
    Rule(name="peer-lost", on=("peer-lost",), hold=Seconds(30.0)),
    Rule(name="scaling-failed", on=("scaling-failed",), clear=Seconds(600.0)),
    # `nodegate neighbours watch` at a node reports each dead neighbour. Repeated reports form one alert.
    Rule(name="neighbour-dead", on=("neighbour-dead",), clear=Seconds(600.0)),
    Rule(name="channel-failed", on=("channel-failed",), hold=Seconds(300.0)),
    Rule(name="key-quota-warning", on=("key-quota-warning",), clear=Seconds(600.0)),
    Rule(name="key-quota-exhausted", on=("key-quota-exhausted",), clear=Seconds(600.0)),
    Rule(name="key-expiring", on=("key-expiring",), clear=Seconds(600.0)),
    Rule(name="ban", on=("banned",), severity=Severity.INFO, clear=Seconds(600.0)),
    Rule(name="registered", on=("registered",), severity=Severity.INFO, clear=Seconds(600.0)),
)  # fmt: skip


_OWN_REPEAT = frozenset({"certificate", "certificate-critical"})
"""The shipped alert rules that keep their own reminder interval instead of the setting `alerts.repeat`. A certificate
warning comes up to two weeks before the expiry, so it needs no frequent reminders."""
_FIELDS = tuple(field.name for field in fields(Rule))
_ONLY_FOR_SIGNALS = ("above", "below", "hold")
"""Settings that make sense only for signals, which have a value and a duration."""


def rules_of(settings: AlertsSettings, document: Document | None = None) -> tuple[Rule, ...]:
    """The active rules; `document` is the settings' source file. Raises BadDocument for a new rule
    without `on`, for a threshold or hold time on an event, and for muting an unknown rule."""
    written = document or Document(file="nodegate.toml", data={}, lines={})

    def fault(rule: str, key: str, message: str) -> Fault:
        return written.fault(("alerts", "rules", rule, key), message)

    shipped = {rule.name: rule for rule in DEFAULT_RULES} if settings.default_rules else {}
    rules = {name: _with_default_intervals(rule, settings) for name, rule in shipped.items()}
    faults = []
    for name, own in settings.rules.items():
        if not own.enabled:
            rules.pop(name, None)
        elif not own.on and name not in shipped:
            faults.append(fault(name, "on", "a new rule needs `on`: the signals or events that it looks at"))
        else:
            overrides: dict[str, Any] = {
                key: value for key in _FIELDS if (value := getattr(own, key, None)) not in (None, ())
            }
            if own.severity is not None:
                overrides["severity"] = Severity(own.severity)
            rule = rules.get(name) or _with_default_intervals(Rule(name=name, on=()), settings)
            rules[name] = replace(rule, **overrides)
            event_name = next((one for one in rules[name].on if one in ALERT_EVENTS), None)
            problem = f"means nothing for {event_name!r}: it is an event, which happens at one moment; remove this line"
            faults += [
                fault(name, key, problem) for key in _ONLY_FOR_SIGNALS if event_name and key in overrides
            ]
    for name, own in settings.rules.items():
        faults += [
            fault(name, "mutes", f"there is no rule {other!r}") for other in own.mutes if other not in rules
        ]
    if faults:
        raise BadDocument(faults)
    return tuple(rules.values())


def _with_default_intervals(rule: Rule, settings: AlertsSettings) -> Rule:
    return replace(
        rule,
        group=Seconds(settings.group),
        repeat=rule.repeat if rule.name in _OWN_REPEAT else Seconds(settings.repeat),
    )
