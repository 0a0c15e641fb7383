"""Grafana: dashboards over the metrics of nodegate and of its HAProxy. Pure.

The JSON uses Grafana's classic dashboard format (schema version 39, Grafana 10 and newer), and can be imported by
hand or provisioned from a directory. The data source is a dashboard variable.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, NamedTuple

from nodegate.render import Rendered

DIRECTORY = "/var/lib/grafana/dashboards/nodegate"
_SOURCE = {"type": "prometheus", "uid": "${datasource}"}
_NODEGATE_LABELS = 'job="nodegate", instance=~"$instance"'
_HAPROXY_LABELS = 'job="nodegate-haproxy", instance=~"$instance"'
_WIDTH = 24
_HEIGHT = 8


class Panel(NamedTuple):
    """One panel. `targets` are (PromQL, legend) pairs, `unit` is a Grafana unit id, and `width` is out of 24."""

    title: str
    targets: Sequence[tuple[str, str]]
    unit: str = "short"
    width: int = 12
    kind: str = "timeseries"
    stacked: bool = False
    about: str = ""


def _rate(metric: str, by: str) -> str:
    return f"sum by ({by}) (rate({metric}{{{_NODEGATE_LABELS}}}[$__rate_interval]))"


def _quantiles(metric: str) -> tuple[tuple[str, str], ...]:
    return tuple(
        (f"histogram_quantile({share}, {_rate(f'{metric}_bucket', 'le')})", name)
        for share, name in ((0.5, "p50"), (0.9, "p90"), (0.99, "p99"))
    )


GATEWAY: tuple[Panel, ...] = (
    Panel("Up", [(f"min(nodegate_haproxy_up{{{_NODEGATE_LABELS}}})", "HAProxy"), (f"min(nodegate_registry_up{{{_NODEGATE_LABELS}}})", "registry"),
                 (f"min(nodegate_ready{{{_NODEGATE_LABELS}}})", "ready")], "bool_on_off", 6, "stat"),
    Panel("Nodes", [(f"sum by (status) (nodegate_nodes{{{_NODEGATE_LABELS}}})", "{{status}}")], "short", 6, "stat"),
    Panel("Firing alerts", [(f"sum by (severity) (nodegate_alerts{{{_NODEGATE_LABELS}}})", "{{severity}}")], "short", 6, "stat"),
    Panel("Withheld changes", [(f"sum(nodegate_withheld_changes{{{_NODEGATE_LABELS}}}) or vector(0)", "changes")], "short", 6, "stat"),
    Panel("Requests", [(_rate("nodegate_method_requests_total", "kind"), "{{kind}}")], "reqps", stacked=True,
          about="Calls that the policy let through."),
    Panel("Refused, by rule", [(_rate("nodegate_refused_total", "rule"), "{{rule}}")], "reqps", stacked=True),
    Panel("Methods", [(f"topk(10, {_rate('nodegate_method_requests_total', 'method')})", "{{method}}")], "reqps"),
    Panel("Failures", [(_rate("nodegate_method_failures_total", "kind"), "{{kind}} 5xx"),
                       (_rate("nodegate_method_errors_total", "kind"), "{{kind}} 4xx")], "reqps"),
    Panel("Errors by node", [(f'topk(10, sum by (node, outcome) (rate(nodegate_node_calls_total{{{_NODEGATE_LABELS}, outcome!="ok"}}'
                              "[$__rate_interval])))", "{{node}} {{outcome}}")], "reqps"),
    Panel("Faults by node", [(f"topk(10, {_rate('nodegate_node_faults_total', 'node, method')})", "{{node}} {{method}}")], "reqps",
          about="Requests that failed at a node and succeeded at another."),
    Panel("Successful retries, by reason", [(_rate("nodegate_rescued_total", "reason"), "{{reason}}")], "reqps", stacked=True,
          about="Requests that succeeded after an attempt was discarded."),
    Panel("Successful retries, by node", [(f"topk(10, {_rate('nodegate_node_rescued_total', 'node, reason')})", "{{node}} {{reason}}")],
          "reqps", about="The node of the first discarded attempt."),
    Panel("Calls saved by the caches", [(_rate("nodegate_cache_hits_total", "pool, cache"), "{{pool}} {{cache}}")], "reqps"),
    Panel("Cache size", [(f"max by (pool, cache) (nodegate_cache_bytes{{{_NODEGATE_LABELS}}})", "{{pool}} {{cache}}")], "bytes"),
    Panel("Nodes by status", [(f"sum by (pool, status) (nodegate_nodes{{{_NODEGATE_LABELS}}})", "{{pool}} {{status}}")], stacked=True),
    Panel("Height", [(f"max by (pool) (nodegate_pool_height{{{_NODEGATE_LABELS}}})", "{{pool}}")], "none",
          about="The height that a quorum of the pool supports."),
    Panel("Health state changes", [(f"sum by (pool, now) (increase(nodegate_verdict_changes_total{{{_NODEGATE_LABELS}}}[5m]))",
                                     "{{pool}} {{now}}")], about="Nodes that changed their status within five minutes."),
    Panel("Events", [(f"sum by (severity) (increase(nodegate_events_total{{{_NODEGATE_LABELS}}}[5m]))", "{{severity}}")]),
    Panel("Probes", [(_rate("nodegate_probes_total", "kind, outcome"), "{{kind}} {{outcome}}")], "ops", stacked=True),
    Panel("Probe duration", _quantiles("nodegate_probe_duration_seconds"), "s"),
    Panel("Reconciliation duration", _quantiles("nodegate_pass_duration_seconds"), "s"),
    Panel("Clients and bans", [(f"sum(nodegate_clients{{{_NODEGATE_LABELS}}})", "clients"),
                               (f"sum by (by) (nodegate_bans{{{_NODEGATE_LABELS}}})", "banned by {{by}}")]),
    Panel("CPU of nodegate", [(f"sum by (instance) (rate(process_cpu_seconds_total{{{_NODEGATE_LABELS}}}[$__rate_interval]))",
                               "{{instance}}")], "percentunit"),
    Panel("Memory of nodegate", [(f"process_resident_memory_bytes{{{_NODEGATE_LABELS}}}", "{{instance}}")], "bytes"),
)  # fmt: skip

HAPROXY: tuple[Panel, ...] = (
    Panel("Requests per second", [(f'sum by (proxy) (rate(haproxy_frontend_http_requests_total{{{_HAPROXY_LABELS}}}[$__rate_interval]))',
                                   "{{proxy}}")], "reqps"),
    Panel("Responses by code", [(f'sum by (code) (rate(haproxy_frontend_http_responses_total{{{_HAPROXY_LABELS}}}[$__rate_interval]))',
                               "{{code}}")], "reqps", stacked=True),
    Panel("Connections", [(f"haproxy_process_current_connections{{{_HAPROXY_LABELS}}}", "{{instance}} now"),
                          (f"haproxy_process_max_connections{{{_HAPROXY_LABELS}}}", "{{instance}} at most")]),
    Panel("Waiting for a node", [(f'sum by (proxy) (haproxy_backend_current_queue{{{_HAPROXY_LABELS}, proxy=~"pool_.*"}})', "{{proxy}}")]),
    Panel("Response time, mean of 1024", [(f'haproxy_backend_response_time_average_seconds{{{_HAPROXY_LABELS}, proxy=~"pool_.*"}}',
                                            "{{proxy}}")], "s"),
    Panel("Time in the queue, mean of 1024", [(f'haproxy_backend_queue_time_average_seconds{{{_HAPROXY_LABELS}, proxy=~"pool_.*"}}',
                                               "{{proxy}}")], "s"),
    Panel("Requests by node", [(f'topk(20, sum by (server) (rate(haproxy_server_http_responses_total{{{_HAPROXY_LABELS}, proxy=~"pool_.*"}}'
                                "[$__rate_interval])))", "{{server}}")], "reqps", _WIDTH, stacked=True,
          about="Only up to the number of servers that the exporter reports one by one."),
    Panel("Bytes out", [(f"sum by (proxy) (rate(haproxy_frontend_bytes_out_total{{{_HAPROXY_LABELS}}}[$__rate_interval]))", "{{proxy}}")],
          "Bps"),
    Panel("Idle time of HAProxy", [(f"haproxy_process_idle_time_percent{{{_HAPROXY_LABELS}}}", "{{instance}}")], "percent"),
)  # fmt: skip


def render_grafana() -> tuple[Rendered, ...]:
    provider = (
        "# Written by `nodegate render grafana`.\n"
        "apiVersion: 1\n"
        "providers:\n"
        "  - name: nodegate\n"
        "    folder: nodegate\n"
        "    type: file\n"
        f"    options: {{path: {DIRECTORY}}}\n"
    )
    boards = (("nodegate", "nodegate", GATEWAY), ("nodegate-haproxy", "nodegate: HAProxy", HAPROXY))
    return (
        *(
            Rendered(
                path=f"dashboards/{uid}.json",
                text=json.dumps(dashboard(uid, title, panels), indent=2) + "\n",
                install=f"{DIRECTORY}/{uid}.json",
            )
            for uid, title, panels in boards
        ),
        Rendered(
            path="provisioning/nodegate.yml",
            text=provider,
            install="/etc/grafana/provisioning/dashboards/nodegate.yml",
        ),
    )


def dashboard(uid: str, title: str, panels: Sequence[Panel]) -> dict[str, Any]:
    return {
        "uid": uid,
        "title": title,
        "tags": ["nodegate"],
        "schemaVersion": 39,
        "version": 1,
        "editable": True,
        "graphTooltip": 1,
        "refresh": "30s",
        "timezone": "",
        "time": {"from": "now-6h", "to": "now"},
        "annotations": {"list": []},
        "links": [],
        "templating": {"list": [_datasource(), _instances(panels)]},
        "panels": _layout(panels),
    }


def _datasource() -> dict[str, Any]:
    return {
        "name": "datasource",
        "label": "Prometheus",
        "type": "datasource",
        "query": "prometheus",
        "hide": 0,
        "options": [],
        "refresh": 1,
        "regex": "",
        "includeAll": False,
        "multi": False,
    }


def _instances(panels: Sequence[Panel]) -> dict[str, Any]:
    metric = "haproxy_process_current_connections"
    if panels is GATEWAY:
        metric = "nodegate_ready"
    query = f"label_values({metric}, instance)"
    return {
        "name": "instance",
        "label": "Gateway",
        "type": "query",
        "datasource": _SOURCE,
        "hide": 0,
        "query": {"query": query, "refId": "instance"},
        "refresh": 2,
        "sort": 1,
        "regex": "",
        "includeAll": True,
        "allValue": ".*",
        "multi": True,
        "current": {"text": ["All"], "value": ["$__all"]},
        "options": [],
    }


def _layout(panels: Sequence[Panel]) -> list[dict[str, Any]]:
    placed = []
    x = y = row = 0
    for number, panel in enumerate(panels, start=1):
        height = _HEIGHT
        if panel.kind == "stat":
            height = _HEIGHT // 2
        if x + panel.width > _WIDTH:
            x = 0
            y = y + row
            row = 0
        placed.append(_panel(number, panel) | {"gridPos": {"x": x, "y": y, "w": panel.width, "h": height}})
        x = x + panel.width
        row = max(row, height)
    return placed


def _panel(number: int, panel: Panel) -> dict[str, Any]:
    targets = [
        {"refId": chr(ord("A") + index), "datasource": _SOURCE, "expr": expr, "legendFormat": legend}
        for index, (expr, legend) in enumerate(panel.targets)
    ]
    options: dict[str, Any]
    if panel.kind == "stat":
        custom = {}
        options = {
            "reduceOptions": {"calcs": ["lastNotNull"], "fields": "", "values": False},
            "colorMode": "value",
            "graphMode": "none",
            "textMode": "auto",
            "orientation": "auto",
            "justifyMode": "auto",
            "wideLayout": True,
            "showPercentChange": False,
            "percentChangeColorMode": "standard",
        }
    else:
        custom = {
            "drawStyle": "line",
            "fillOpacity": 20 if panel.stacked else 5,
            "lineWidth": 1,
            "showPoints": "never",
            "stacking": {"mode": "normal" if panel.stacked else "none", "group": "A"},
        }
        options = {
            "legend": {"displayMode": "list", "placement": "bottom", "showLegend": True, "calcs": []},
            "tooltip": {"mode": "multi", "sort": "desc"},
        }
    return {
        "id": number,
        "type": panel.kind,
        "title": panel.title,
        "description": panel.about,
        "datasource": _SOURCE,
        "targets": targets,
        "fieldConfig": {"defaults": {"unit": panel.unit, "custom": custom}, "overrides": []},
        "options": options,
    }
