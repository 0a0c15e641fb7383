"""Every metric of the daemon, with its type, labels and help text. docs/reference/metrics.md is generated from it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal, NamedTuple

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

Family = GaugeMetricFamily | CounterMetricFamily


class Definition(NamedTuple):
    type: Literal["counter", "gauge", "histogram"]
    labels: tuple[str, ...]
    help: str


def _counter(text: str, *labels: str) -> Definition:
    return Definition("counter", labels, text)


def _gauge(text: str, *labels: str) -> Definition:
    return Definition("gauge", labels, text)


def _histogram(text: str, *labels: str) -> Definition:
    return Definition("histogram", labels, text)


# fmt: off
GROUPS: Mapping[str, Mapping[str, Definition]] = {
    "Gateway": {
        "nodegate_build_info": _gauge(
            "Always 1. The labels give the versions of nodegate and Python.", "version", "python"),
        "nodegate_ready": _gauge("1 once the first reconciliation has been applied."),
        "nodegate_faults": _gauge("Number of current problems, as `nodegate status` lists them."),
        "nodegate_haproxy_up": _gauge("1 while HAProxy responds."),
        "nodegate_haproxy_restarts_total": _counter("Times that HAProxy was found dead and restarted."),
        "nodegate_task_restarts_total": _counter("Restarts of the daemon's tasks after a failure.", "task"),
        "nodegate_log_dropped_total": _counter("Lines of the daemon's log that were dropped, because its reader had stalled or exited."),
        "nodegate_access_log_lost_total": _counter("Access log lines that could not be written."),
        "nodegate_certificate_expiry_timestamp_seconds": _gauge(
            "Unix time at which the gateway's certificate expires."),
    },
    "Nodes and health checks": {
        "nodegate_nodes": _gauge(
            "Nodes by status: `up`, `degraded`, `down` or `unknown`.", "pool", "kind", "status"),
        "nodegate_node_labels": _gauge(
            "Always 1, for each node that has labels. Use it for joins.", "node", "pool", "label_NAME"),
        "nodegate_node_deprioritised": _gauge(
            "Always 1, for each deprioritised node. The reason is `behind`, `probe-failed`, `doubtful-data`, `slow` or "
            "`distant`.", "node", "pool", "reason"),
        "nodegate_pool_height": _gauge("Height that a majority of the pool has reached.", "pool"),
        "nodegate_pool_tier": _gauge("Highest tier that is serving; above 1, backup nodes are in use.", "pool"),
        "nodegate_verdict_changes_total": _counter("Changes of a node's status.", "pool", "was", "now"),
        "nodegate_node_calls_total": _counter(
            "JSON-RPC requests by their outcome at a node. A batch has the method `batch`. With more than 100 nodes, "
            "the method is always `*`.", "node", "method", "outcome"),
        "nodegate_node_faults_total": _counter(
            "Requests that failed at this node and then succeeded at another.", "node", "method"),
        "nodegate_rescued_total": _counter(
            "Requests that succeeded after an attempt was discarded, by the reason of the first such attempt. "
            "Retries after a refused connection are not counted.",
            "pool", "reason"),
        "nodegate_node_rescued_total": _counter(
            "Requests that succeeded after a retry, and whose first attempt was at this node.", "node", "reason"),
        "nodegate_probes_total": _counter("Probes by outcome: `ok`, or the type of failure.", "kind", "outcome"),
        "nodegate_probe_duration_seconds": _histogram(
            "Duration of probes, from the first request to the last byte.", "kind"),
        "nodegate_probe_lateness_seconds": _histogram("Delay between the time a probe was due and its start."),
        "nodegate_probes_in_flight": _gauge("Probes in flight."),
    },
    "Requests and firewall": {
        "nodegate_method_requests_total": _counter("Calls that the policy allowed.", "kind", "method"),
        "nodegate_method_cached_total": _counter(
            "Allowed calls that were served from the response cache.", "kind", "method"),
        "nodegate_method_errors_total": _counter("Allowed calls that ended with a 4xx status.", "kind", "method"),
        "nodegate_method_failures_total": _counter("Allowed calls that ended with a 5xx status.", "kind", "method"),
        "nodegate_method_response_bytes_total": _counter("Size of the responses in bytes.", "kind", "method"),
        "nodegate_refused_total": _counter("Requests that a rule or a rate limit refused.", "kind", "rule"),
        "nodegate_bans": _gauge("Active bans by origin: `policy`, `operator` or `node`.", "by"),
        "nodegate_clients": _gauge("Clients that HAProxy tracks, until ten minutes after their last request. Above 500, a client counts for each pool policy and gateway that has served it."),
        "nodegate_policy_info": _gauge("Always 1. The label identifies the active policy.", "kind", "version"),
        "nodegate_policy_faults": _gauge("Policy documents with errors. Their pools are closed."),
    },
    "API keys": {
        "nodegate_api_keys": _gauge("API keys by state: `active`, `exhausted`, `expired` or `revoked`.", "state"),
        "nodegate_api_key_calls": _gauge(
            "Calls in the current `day` and `month`, for the 50 busiest keys and for all others as `(other)`. Every "
            "gateway reports the total of its cluster, so aggregate with `max`.", "key", "period"),
        "nodegate_api_key_quota_used_ratio": _gauge(
            "Used fraction of the daily or monthly quota, for the 50 active keys that are closest to it.", "key"),
    },
    "Caches": {
        "nodegate_cache_hits_total": _counter(
            "Calls that were served from the `head` or the `persistent` cache.", "pool", "cache"),
        "nodegate_cache_misses_total": _counter("Cacheable calls that went to a node.", "pool", "cache"),
        "nodegate_cache_entries": _gauge("Number of cache entries.", "pool", "cache"),
        "nodegate_cache_bytes": _gauge("Size of the cache entries in bytes.", "pool", "cache"),
        "nodegate_cache_saved": _gauge(
            "Money saved by cache hits, at the mean price of the serving nodes.", "pool", "cache", "currency"),
        "nodegate_persistent_cache_up": _gauge("1 while the persistent cache's storage works."),
        "nodegate_persistent_cache_mismatches_total": _counter(
            "Rechecks in which an entry of the persistent cache differed from a node's result.", "pool"),
        "nodegate_persistent_cache_limit_bytes": _gauge("Size limit of the persistent cache in bytes."),
    },
    "Providers": {
        "nodegate_provider_calls_total": _counter("Calls to a provider in the current month.", "node", "method"),
        "nodegate_provider_cost_total": _counter("Cost of the current month's calls.", "node", "currency"),
        "nodegate_provider_quota_left": _gauge(
            "Calls that remain in the quota for the `day` or `month`.", "node", "period"),
    },
    "WebSockets": {
        "nodegate_websockets": _gauge("Open WebSockets that the gateway serves itself.", "pool"),
        "nodegate_subscriptions": _gauge("Active subscriptions.", "pool", "topic"),
        "nodegate_filters": _gauge("Filters that clients have installed.", "pool"),
    },
    "Reconciliation": {
        "nodegate_pass_duration_seconds": _histogram(
            "Duration of reconciliations (passes), which evaluate health, compute changes and apply them."),
        "nodegate_pass_age_seconds": _gauge("Time since the last reconciliation."),
        "nodegate_changes_total": _counter("Changes that were sent to HAProxy, by type.", "change"),
        "nodegate_changes_refused_total": _counter("Changes that HAProxy rejected."),
        "nodegate_withheld_changes": _gauge("Changes that safety checks are blocking.", "rule"),
    },
    "Registry and cluster": {
        "nodegate_registry_up": _gauge("1 while the registry can be read."),
        "nodegate_inventory_age_seconds": _gauge("Time since the registry was last read."),
        "nodegate_inventory_faults": _gauge("Malformed records in the registry."),
        "nodegate_source_age_seconds": _gauge("Time since a service discovery source was last read.", "source"),
        "nodegate_gateways": _gauge("Gateways of the cluster that are `alive` or `dead`.", "state"),
        "nodegate_gateway_policy_differs": _gauge(
            "Gateways whose policies or kind files differ from this one's, or that could not apply a policy."),
        "nodegate_cluster_faults": _gauge("Problems with the cluster, as seen from this gateway."),
    },
    "Autoscaling and registration": {
        "nodegate_scaling_nodes": _gauge(
            "Nodes of an autoscaled pool: `wanted`, `healthy`, `starting`, `broken`, and `own` for those that "
            "nodegate started.", "pool", "what"),
        "nodegate_scaling_actions_total": _counter(
            "Autoscaling actions (`start`, `drain`, `stop`) by outcome: `ok` or `failed`.",
            "pool", "action", "outcome"),
        "nodegate_audits_total": _counter(
            "Sampled calls to third parties' nodes: confirmed, lie, disputed, unverifiable, inconclusive, uncheckable or skipped.",
            "pool", "outcome"),
        "nodegate_registrations": _gauge("Nodes that owners have registered, by state.", "state"),
        "nodegate_portal_mails_total": _counter(
            "Attempts to send an email of the registration page: `sent`, `put off` or `given up`.", "outcome"),
        "nodegate_portal_mails_waiting": _gauge("Emails of the registration page that are waiting to be sent."),
    },
    "Events and alerts": {
        "nodegate_events_total": _counter("Events, as `nodegate events` shows them.", "kind", "severity"),
        "nodegate_alerts": _gauge("Alerts that are firing.", "severity"),
        "nodegate_alerts_waiting": _gauge("Alerts that are queued for a channel.", "channel"),
    },
}
"""The definitions of all metrics. The outer key is a heading in the manual, and the inner key is the metric's exported
name."""
# fmt: on

METRICS = {name: definition for group in GROUPS.values() for name, definition in group.items()}


def family(name: str, samples: float | Mapping[Any, float]) -> Family:
    """A gauge or counter for one scrape. `samples` is its only value, or its values by label or tuple of labels."""
    kind, labels, text = METRICS[name]
    found = (CounterMetricFamily if kind == "counter" else GaugeMetricFamily)(name, text, labels=labels)
    for values, value in (samples if isinstance(samples, Mapping) else {(): samples}).items():
        found.add_metric((values,) if isinstance(values, str) else values, float(value))
    return found
