"""Prometheus: scrape configuration and alerting rules. Pure.

The rules mirror nodegate's built-in alerts (`nodegate.monitoring.alerting.defaults`) using the exported metrics. Unlike
the built-in alerts, they also fire when nodegate itself is down.

The thresholds for hosts come from the IRI playbook's `alert.rules.yml`. So does the delay of one hour before an alert
about a single dead neighbour. If all of a node's neighbours are silent, the alert fires after a minute.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import yaml

from nodegate.errors import BadDocument, Fault
from nodegate.render import Rendered
from nodegate.settings.checks import checked_address

DIRECTORY = "/etc/prometheus"
JOB = "nodegate"
TLS = "https://"
NEIGHBOUR_JOB = "nodegate-neighbours"
PATHS = {JOB: "/metrics", "nodegate-haproxy": "/metrics/haproxy"}
"""The scrape jobs of a gateway."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Scrape:
    """Scrape settings. `targets` are gateways' admin addresses, prefixed with `https://` if behind a TLS proxy.
    `token_file` holds the metrics token on Prometheus's machine, `interval` is in seconds, and `alertmanagers` are
    HOST:PORT. `host` adds rules for `node_exporter` on port 9100 of each gateway's host. `neighbours` are addresses of
    `nodegate neighbours watch --serve`."""

    targets: Sequence[str]
    token_file: str = f"{DIRECTORY}/nodegate.token"
    interval: int = 15
    alertmanagers: Sequence[str] = field(default_factory=tuple)
    host: bool = False
    neighbours: Sequence[str] = field(default_factory=tuple)


WARNING = "warning"
CRITICAL = "critical"


class PromRule(NamedTuple):
    """An alerting rule. `expr` must be true for the duration `hold`; `summary` and `advice` may use templates."""

    alert: str
    expr: str
    severity: str
    hold: str
    summary: str
    advice: str
    group: str = "nodegate"

    def document(self) -> dict[str, Any]:
        found: dict[str, Any] = {"alert": self.alert, "expr": self.expr}
        if self.hold != "0m":
            found["for"] = self.hold
        return found | {
            "labels": {"severity": self.severity},
            "annotations": {"summary": self.summary, "description": self.advice},
        }


RULES: tuple[PromRule, ...] = (
    PromRule("NodegateDown", f'up{{job="{JOB}"}} == 0', CRITICAL, "1m",
             "{{ $labels.instance }} is not responding", "HAProxy may still be serving; see the service's log."),
    PromRule("NodegateHangs", "nodegate_pass_age_seconds > 30", CRITICAL, "30s",
             "{{ $labels.instance }} has not reconciled for {{ $value | humanizeDuration }}",
             "HAProxy keeps serving with its last state; unhealthy nodes are not taken out."),
    PromRule("NodegateHaproxyLost", "nodegate_haproxy_up == 0", CRITICAL, "30s",
             "HAProxy of {{ $labels.instance }} is not responding", "Clients may get no responses."),
    PromRule("NodegateHaproxyRestarted", "increase(nodegate_haproxy_restarts_total[10m]) > 0", WARNING, "0m",
             "HAProxy of {{ $labels.instance }} died and was started again", "Its log says why."),
    PromRule("NodegateRegistryLost", "nodegate_registry_up == 0", WARNING, "1m",
             "{{ $labels.instance }} cannot read its registry", "Changes by operators are not seen."),
    PromRule("NodegateInventoryStale", "nodegate_inventory_age_seconds > 300", CRITICAL, "0m",
             "{{ $labels.instance }} has not read its registry for {{ $value | humanizeDuration }}",
             "The last inventory stays active."),
    PromRule("NodegateSourceStale", "nodegate_source_age_seconds > 120", WARNING, "0m",
             "{{ $labels.instance }} has not read {{ $labels.source }} for {{ $value | humanizeDuration }}",
             "Its last list of nodes stays active."),
    PromRule("NodegateNodesDown",
             'sum by (job, instance, pool) (nodegate_nodes{status=~"down|unknown"}) > 0', WARNING, "1m",
             "{{ $value }} nodes of pool {{ $labels.pool }} are out", "nodegate nodes list --status down says why."),
    PromRule("NodegatePoolEmpty",
             'sum by (job, instance, pool) (nodegate_nodes{status=~"up|degraded"}) == 0', CRITICAL, "30s",
             "pool {{ $labels.pool }} has no healthy node", "Its clients may get errors."),
    PromRule("NodegatePoolStill",
             "changes(nodegate_pool_height[30m]) == 0 and nodegate_pool_height offset 30m", CRITICAL, "1m",
             "the height of pool {{ $labels.pool }} has not risen for 30 minutes",
             "Milestones or blocks have stopped, or all nodes are cut off from their network."),
    PromRule("NodegateWithheld", "sum by (job, instance, rule) (nodegate_withheld_changes) > 0", WARNING, "10m",
             "{{ $value }} changes are withheld by a safety check ({{ $labels.rule }})",
             "Too many nodes are unhealthy at once, so unhealthy ones keep serving: nodegate plan."),
    PromRule("NodegatePolicyFault", "nodegate_policy_faults > 0", CRITICAL, "5m",
             "a policy document of {{ $labels.instance }} is not active", "nodegate events shows the error."),
    PromRule("NodegateFailures",
             "sum by (job, instance, kind) (rate(nodegate_method_failures_total[5m]))"
             " / sum by (job, instance, kind) (rate(nodegate_method_requests_total[5m])) > 0.05", WARNING, "5m",
             "{{ $value | humanizePercentage }} of the calls to {{ $labels.kind }} nodes fail",
             "5xx responses; nodegate why REQUEST-ID explains one."),
    PromRule("NodegateBannedGoOn",
             'sum by (job, instance) (increase(nodegate_refused_total{rule="banned"}[5m])) > 1000', WARNING, "0m",
             "banned clients keep sending requests to {{ $labels.instance }}", "nodegate clients lists them."),
    PromRule("NodegateProbesLate",
             "histogram_quantile(0.9, sum by (job, instance, le) (rate(nodegate_probe_lateness_seconds_bucket[5m])))"
             " > 2", WARNING, "10m",
             "{{ $labels.instance }} is too busy to probe in time", "Give it CPU, or raise probe.interval."),
    PromRule("NodegateTaskRestarts", "increase(nodegate_task_restarts_total[15m]) > 3", WARNING, "0m",
             "the task {{ $labels.task }} of {{ $labels.instance }} keeps failing", "Its log says why."),
    PromRule("NodegateCertificateEnds",
             "nodegate_certificate_expiry_timestamp_seconds - time() < 14 * 86400", WARNING, "1h",
             "the certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}", "Renew it."),
    PromRule("NodegateCertificateEndsNow",
             "nodegate_certificate_expiry_timestamp_seconds - time() < 3 * 86400", CRITICAL, "1h",
             "the certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}", "Renew it now."),
    PromRule("NodegateAlertsWait", "nodegate_alerts_waiting > 0", WARNING, "10m",
             "{{ $value }} alerts wait for the channel {{ $labels.channel }}", "nodegate alerts list says why."),
    PromRule("NodegateHaproxyFull",
             "haproxy_process_current_connections / haproxy_process_max_connections > 0.8", WARNING, "5m",
             "HAProxy of {{ $labels.instance }} holds {{ $value | humanizePercentage }} of its connections",
             "Raise gateway.maxconn, or see nodegate clients."),
    PromRule("NodegateQueues",
             'sum by (job, instance, proxy) (haproxy_backend_current_queue{proxy=~"pool_.*"}) > 0', WARNING, "2m",
             "{{ $value }} requests wait for a node in {{ $labels.proxy }}", "Add nodes, or raise their maxconn."),
)  # fmt: skip

_CPU = '100 * (1 - avg by (job, instance) (rate(node_cpu_seconds_total{mode="idle"}[5m])))'
_LOAD = 'node_load5 / on (job, instance) count by (job, instance) (node_cpu_seconds_total{mode="idle"})'
_DISK = '100 * (1 - node_filesystem_avail_bytes{mountpoint="/"} / node_filesystem_size_bytes{mountpoint="/"})'
_SWAP = "100 * (1 - node_memory_SwapFree_bytes / (node_memory_SwapTotal_bytes > 0))"
_MEMORY = "100 * (1 - node_memory_MemAvailable_bytes / node_memory_MemTotal_bytes)"

_ROWS = (
    ("Cpu", _CPU, 75, 90, "3m", "{{ $value | printf `%.0f` }} % of the CPU"),
    ("Load", _LOAD, 4, 7, "5m", "{{ $value | printf `%.1f` }} runnable processes for each CPU"),
    ("Disk", _DISK, 80, 95, "2m", "{{ $value | printf `%.0f` }} % of the root disk"),
    ("Swap", _SWAP, 80, 95, "3m", "{{ $value | printf `%.0f` }} % of the swap space"),
    ("Memory", _MEMORY, 80, 95, "5m", "{{ $value | printf `%.0f` }} % of the memory"),
)
"""Name, expression, warning threshold, critical threshold, duration and summary."""


_SOCKETS = "nodegate_host_sockets"
_FILES = "nodegate_host_open_files / nodegate_host_open_files_limit"
_DESCRIPTORS = "the node at port {{ $labels.port }} uses {{ $value | humanizePercentage }} of its descriptors"

# Metrics of `nodegate sockets --textfile`, with that command's thresholds.
SOCKET_RULES: tuple[PromRule, ...] = (
    PromRule("NodeCloseWait", f'{_SOCKETS}{{state="close_wait"}} > 50', WARNING, "5m",
             "{{ $value }} connections of the node at port {{ $labels.port }} are in CLOSE_WAIT",
             "Clients gave up and the node has not noticed: nodegate capture shows their requests.", "host"),
    PromRule("NodeCloseWaitCritical", f'{_SOCKETS}{{state="close_wait"}} > 200', CRITICAL, "5m",
             "{{ $value }} connections of the node at port {{ $labels.port }} are in CLOSE_WAIT",
             "Its descriptors run out; a restart frees them.", "host"),
    PromRule("NodeOwesAnswers", f'{_SOCKETS}{{state="owed"}} > 50', WARNING, "1m",
             "the node at port {{ $labels.port }} has {{ $value }} unanswered requests",
             "It accepts requests and does not respond: nodegate capture shows which.", "host"),
    PromRule("NodeDescriptors", f"{_FILES} > 0.8", WARNING, "2m", _DESCRIPTORS,
             "Raise LimitNOFILE of its unit, or see what leaks: nodegate sockets.", "host"),
    PromRule("NodeDescriptorsCritical", f"{_FILES} > 0.95", CRITICAL, "1m", _DESCRIPTORS,
             "It will refuse connections and may lose its database.", "host"),
)  # fmt: skip

HOST_RULES: tuple[PromRule, ...] = tuple(
    PromRule(
        f"Host{name}{'Critical' if severity == CRITICAL else ''}",
        f"{expr} > {limit}",
        severity,
        hold,
        f"{{{{ $labels.instance }}}} uses {words}",
        "The nodes and the gateway on this machine suffer.",
        "host",
    )
    for name, expr, warning, critical, hold, words in _ROWS
    for severity, limit in ((WARNING, warning), (CRITICAL, critical))
)
HOST_RULES += SOCKET_RULES


NEIGHBOUR_RULES: tuple[PromRule, ...] = tuple(
    rule._replace(group="nodegate-neighbours")
    for rule in (
        PromRule(
            "NeighboursUnseen",
            f'up{{job="{NEIGHBOUR_JOB}"}} == 0 or nodegate_neighbours_up == 0',
            WARNING,
            "5m",
            "the neighbours of {{ $labels.instance }} cannot be seen",
            "The node is not responding, or nodegate neighbours watch is not running.",
        ),
        PromRule(
            "NeighbourDead",
            "nodegate_neighbour_dead == 1",
            WARNING,
            "1h",
            "{{ $labels.neighbour }} sends {{ $labels.instance }} nothing new",
            "Use nodegate neighbours remove, or watch --remove-dead to remove it automatically.",
        ),
        PromRule(
            "NeighboursCutOff",
            "nodegate_neighbours_cut_off == 1",
            CRITICAL,
            "1m",
            "no neighbour sends {{ $labels.instance }} anything new",
            "The node is cut off, or its network is stalled: check its link, clock and log.",
        ),
        PromRule(
            "NeighboursFew",
            'sum by (job, instance) (nodegate_neighbours{state!="dead"}) < 2',
            WARNING,
            "1m",
            "{{ $labels.instance }} has {{ $value }} neighbours that are alive",
            "With fewer than two a node depends on one view of its network.",
        ),
    )
)


def render_prometheus(scrape: Scrape) -> tuple[Rendered, ...]:
    """Render a complete `prometheus.yml`, the scrape jobs alone (for `scrape_config_files` of an existing
    Prometheus), and the alerting rules. Raises BadDocument for invalid addresses."""
    _check(scrape)
    rules_path = f"{DIRECTORY}/rules/nodegate.yml"
    whole: dict[str, Any] = {
        "global": {"scrape_interval": f"{scrape.interval}s", "evaluation_interval": f"{scrape.interval}s"},
        "rule_files": [rules_path],
        "scrape_configs": _jobs(scrape),
    }
    if scrape.alertmanagers:
        targets = [{"targets": list(scrape.alertmanagers)}]
        whole["alerting"] = {"alertmanagers": [{"static_configs": targets}]}
    rules = list(RULES)
    if scrape.host:
        rules += HOST_RULES
    if scrape.neighbours:
        rules += NEIGHBOUR_RULES
    files = (
        ("prometheus.yml", f"{DIRECTORY}/prometheus.yml", whole),
        ("scrape/nodegate.yml", f"{DIRECTORY}/scrape/nodegate.yml", {"scrape_configs": _jobs(scrape)}),
        ("rules/nodegate.yml", rules_path, _groups(rules)),
    )
    rendered = []
    for path, install_path, data in files:
        text = yaml.safe_dump(data, sort_keys=False, width=110, allow_unicode=True)
        text = f"# Written by `nodegate render prometheus`.\n{text}"
        rendered.append(Rendered(path=path, text=text, install=install_path))
    return tuple(rendered)


def _check(scrape: Scrape) -> None:
    given = [("--target", address.removeprefix(TLS)) for address in scrape.targets]
    given += [("--alertmanager", address) for address in scrape.alertmanagers]
    given += [("--neighbours", address) for address in scrape.neighbours]
    faults = []
    for option, address in given:
        try:
            checked_address(address)
        except ValueError as error:
            faults.append((option, str(error)))
    if not scrape.targets:
        faults.append(("--target", "name the admin address of a gateway"))
    if scrape.interval < 1:
        faults.append(("--interval", "at least 1 second"))
    if faults:
        raise BadDocument(
            Fault(file=option, line=None, key="", message=message) for option, message in faults
        )


def _jobs(scrape: Scrape) -> list[dict[str, Any]]:
    jobs: list[dict[str, Any]] = [
        {
            "job_name": name,
            "metrics_path": path,
            "scrape_interval": f"{scrape.interval}s",
            "authorization": {"credentials_file": scrape.token_file},
            "static_configs": _static(scrape.targets),
        }
        for name, path in PATHS.items()
    ]
    if scrape.host:
        hosts = dict.fromkeys(
            f"{target.removeprefix(TLS).rpartition(':')[0]}:9100" for target in scrape.targets
        )
        jobs.append({"job_name": "node", "static_configs": [{"targets": list(hosts)}]})
    if scrape.neighbours:
        watched = [{"targets": list(scrape.neighbours)}]
        jobs.append({"job_name": NEIGHBOUR_JOB, "metrics_path": "/metrics", "static_configs": watched})
    return jobs


def _static(targets: Sequence[str]) -> list[dict[str, Any]]:
    plain = [target for target in targets if not target.startswith(TLS)]
    secure = [target.removeprefix(TLS) for target in targets if target.startswith(TLS)]
    found: list[dict[str, Any]] = [{"targets": plain}] if plain else []
    if secure:
        found.append({"targets": secure, "labels": {"__scheme__": "https"}})
    return found


def _groups(rules: Sequence[PromRule]) -> dict[str, Any]:
    groups: dict[str, list[Mapping[str, Any]]] = {}
    for rule in rules:
        groups.setdefault(rule.group, []).append(rule.document())
    return {"groups": [{"name": name, "rules": documents} for name, documents in groups.items()]}
