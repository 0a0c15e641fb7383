"""Tables of nodes, pools and costs."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

from rich.text import Text

from nodegate.base.net.addresses import host_port
from nodegate.base.text.formats import money, named_chain, owner_text, ownership_text, span
from nodegate.cli.shared.output import Columns, Listing, ago, latency, number
from nodegate.model import Intent, Source, Status
from nodegate.settings.labels import format_labels

if TYPE_CHECKING:
    from nodegate.views.costs import NodeCosts
    from nodegate.views.models import DeprioritisedRow, NodeDetail, NodeRow, PoolRow, UsageView

STYLES: Mapping[Status, str] = {
    Status.UP: "green",
    Status.DEGRADED: "yellow",
    Status.DOWN: "bold red",
    Status.UNKNOWN: "dim",
}

_COUNTS = ("TODAY", "THIS MONTH", "COST TODAY", "COST THIS MONTH")


def status_text(row: NodeRow) -> Text:
    """The node's health status in colour, followed by "(drain)" or "(remove)" if that is its desired state."""
    text = Text(row.status.value, style=STYLES[row.status])
    if row.intent is not Intent.SERVE:
        text.append(f" ({row.intent.value})", style="cyan")
    return text


def _min_quota_left(row: NodeRow) -> str | None:
    if not row.usage or not row.usage.quotas:
        return None
    share = min(quota.left / quota.most for quota in row.usage.quotas)
    return f"{share:.0%}"


_NODES: Columns[NodeRow] = {
    "ID": lambda row: row.id,
    "URL": lambda row: row.url,
    "POOL": lambda row: row.pool,
    "TIER": lambda row: row.tier,
    "OWNERSHIP": lambda row: str(row.effective_ownership or "unknown"),
    "KIND": lambda row: row.kind,
    "LABELS": lambda row: format_labels(row.labels),
    "STATUS": status_text,
    "HEIGHT": lambda row: number(row.height),
    "LAG": lambda row: number(row.lag),
    "LATENCY": lambda row: latency(row.latency_ms),
    "REQUESTS": lambda row: number(row.requests),
    "QUOTA LEFT": _min_quota_left,
    "COST": lambda row: row.usage.texts[-1] if row.usage else None,
    "SINCE": lambda row: ago(row.since),
    "REASONS": lambda row: "; ".join(row.reasons),
}


def nodes_listing(rows: Sequence[NodeRow], *, wide: bool = False) -> Listing:
    """A table with one row per node; `wide` adds the URLs. Columns such as labels, tier and cost appear only if some
    node uses them."""
    visible = {
        "URL": wide,
        "LABELS": any(row.labels for row in rows),
        "TIER": any(row.tier != 1 for row in rows),
        "OWNERSHIP": any(row.ownership for row in rows),
        "QUOTA LEFT": any(row.usage and row.usage.quotas for row in rows),
        "COST": any(row.usage and row.usage.cost_this_month for row in rows),
    }
    columns = {name: show for name, show in _NODES.items() if visible.get(name, True)}
    right = ("HEIGHT", "LAG", "LATENCY", "REQUESTS", "QUOTA LEFT", "COST", "SINCE")
    details = ("OWNERSHIP", "REQUESTS", "LATENCY", "KIND", "POOL", "HEIGHT", "TIER", "LAG", "SINCE")
    spare = (*details, "COST", "QUOTA LEFT")
    return Listing.of(rows, columns, right=right, below=("REASONS", "URL", "LABELS"), spare=spare)


def pools_listing(rows: Sequence[PoolRow]) -> Listing:
    """One row per pool. The standby and chain columns appear only if they are used."""
    standby = ("standby",) if any(row.standby for row in rows) else ()
    fields = ("nodes", "up", "degraded", "down", "unknown", "serving", *standby, "height")
    counts = (*map(str.upper, fields), "STEP", "MAX-LAG", "MAX-STALL")
    chain = ("CHAIN",) if any(row.chain_name for row in rows) else ()
    return Listing(
        ("POOL", "KIND", *counts, *chain),
        (
            (
                row.name,
                ", ".join(row.kinds),
                *(number(getattr(row, name)) for name in fields),
                None if row.step_seconds is None else span(row.step_seconds),
                number(row.max_lag),
                None if row.max_stall_seconds is None else span(row.max_stall_seconds),
                *([row.chain_name] if chain else []),
            )
            for row in rows
        ),
        right=counts,
        spare=("MAX-STALL", "UNKNOWN", "MAX-LAG", "STEP", "KIND", "CHAIN", "HEIGHT", "DEGRADED"),
    )


def pool_notes(pools: Sequence[PoolRow]) -> Iterator[str]:
    """Yield notes on what each pool cannot serve, and on its deprioritised nodes. They are not a table, because scripts
    expect only one line that starts with a pool's name."""
    for pool in pools:
        if pool.lacks:
            yield f"pool {pool.name} cannot serve {'; '.join(pool.lacks)}"
        for row in pool.deprioritised:
            yield f"deprioritised in pool {pool.name} ({row.reason.value}): {_node_names(row)}"


def _node_names(row: DeprioritisedRow) -> str:
    names = ", ".join(row.nodes)
    if unnamed := row.count - len(row.nodes):
        return f"{names} and {unnamed:,} more"
    return names


def costs_listing(nodes: tuple[NodeCosts, ...]) -> Listing:
    rows = ((node.id, *node.texts, ", ".join(quota.text for quota in node.quotas)) for node in nodes)
    return Listing(("NODE", *_COUNTS, "QUOTA LEFT"), rows, right=_COUNTS, below=("QUOTA LEFT",))


def methods_listing(nodes: tuple[NodeCosts, ...]) -> Listing:
    rows = ((node.id, row.method, *row.texts) for node in nodes for row in node.methods)
    return Listing(("NODE", "METHOD", *_COUNTS), rows, right=_COUNTS)


def errors_listing(node: NodeDetail) -> Listing:
    counts = ("CALLS", "ERRORS", "FAULTS", "ERROR RATE")
    rows = (
        (
            row.method,
            *map(number, (row.calls, row.errors, row.faults)),
            f"{row.error_rate:.1%}",
            row.causes_text,
        )
        for row in node.methods
    )
    return Listing(("METHOD", *counts, "CAUSES"), rows, right=counts, below=("CAUSES",))


def _owner_facts(node: NodeDetail) -> dict[str, str]:
    if node.owner is None:
        return {}
    facts = {"owner": owner_text(node.owner, on_probation=node.on_probation, suspended=node.suspended)}
    if node.suspension is not None:
        facts |= node.suspension.evidence
        facts["witnesses"] = ", ".join(node.suspension.witnesses)
    return facts


def _usage_facts(usage: UsageView) -> dict[str, str]:
    facts = {}
    for name, calls in (("calls", usage), ("clients' calls", usage.clients), ("gateway's calls", usage.own)):
        if calls is not None:
            today, this_month = calls.texts[:2]
            facts[name] = f"{today} today, {this_month} this month"
    cost_today, cost_this_month = usage.texts[2:]
    facts["quota left"] = ", ".join(quota.text for quota in usage.quotas)
    facts["cost"] = cost_today and f"{cost_today} today, {cost_this_month} this month"
    if (month := usage.projection) is not None:
        calls_text = f"{month.calls:,} calls this month ({month.own_calls:,} by the gateway)"
        facts["projection"] = ", ".join(filter(None, (calls_text, money(month.cost, usage.currency))))
    return facts


_DECLARED_IN = {
    Source.FILE: "nodegate.toml",
    Source.DISCOVERED: "a source of nodegate.toml",
    Source.COMPANION: "another node's label grpc",
}


def node_facts(node: NodeDetail) -> dict[str, object]:
    from nodegate.kinds.reads import comparison_note  # late, because lists do not need the kinds

    probe = node.observed
    compared = comparison_note(node.kind, probe.app if probe else None, node.software_version)
    usage = {} if node.usage is None else _usage_facts(node.usage)
    facts: dict[str, object] = {
        "id": node.id,
        **({} if node.alias is None else {"clients see": node.alias}),
        "url": node.url,
        "kind": node.kind,
        "pool": node.pool,
        **({"labels": format_labels(node.labels)} if node.labels else {}),
        **({"WebSocket": node.websocket} if node.websocket else {}),
        "declared in": _DECLARED_IN.get(node.source, "the registry"),
        "status": status_text(node),
        "reasons": "; ".join(node.reasons),
        "since": node.since and f"{node.since} ({ago(node.since)} ago)",
        "height": number(node.height),
        "lag": number(node.lag),
        "latency": latency(node.latency_ms),
        "peers": number(node.peers),
        "software": node.software_version,
        **({"compared": compared} if compared else {}),
        "weight": node.weight,
        "tier": node.tier,
        "ownership": ownership_text(node.ownership, node.effective_ownership),
        **_owner_facts(node),
        "provider": node.provider
        and ", ".join(
            f"{name.replace('_', ' ')} {' '.join(value) if isinstance(value, list) else value}"
            for name, value in node.provider.model_dump(mode="json", exclude_defaults=True).items()
        ),
        **usage,
        "maxconn": node.maxconn,
        "TLS verified": "yes" if node.tls_verify else "no",
        "options": ", ".join(f"{key}={value}" for key, value in node.options.items()),
        "headers": ", ".join(f"{name}: {value}" for name, value in node.headers.items()),
        "key": node.key,
        "version": node.version,
        "requests": number(node.requests),
        "errors": number(node.errors),
        "retried": node.rescued.text if node.rescued else None,
        "sessions": number(node.sessions),
    }
    if (registrations := node.validator_registrations) is not None:
        facts["validator registrations"] = f"{registrations.state.value} ({registrations.detail})"
    for server in node.servers:
        backup = ", on standby" if server.backup else ""
        marked = ", taken out by HAProxy after a refused connection" if server.marked_down else ""
        facts[f"in {server.backend}"] = (
            f"{host_port(server.address, server.port)}, {server.state.value}, weight {server.weight}{backup}{marked}"
        )
    if probe is not None:
        if probe.failure is None:
            outcome = probe.text
        else:
            outcome = f"{probe.failure}: {probe.text}"
        last_probe = f"{ago(probe.at)} ago, {latency(probe.duration_ms)}"
        if outcome:
            last_probe += f", {outcome}"
        facts["last probe"] = last_probe
        facts["claimed tip"] = number(probe.claimed_tip)
        facts["chain"] = named_chain(probe.chain, probe.chain_name)
        facts["application"] = probe.app
        facts["newest block"] = probe.head_time
        facts["epoch"] = number(probe.epoch)
        if node.pruned == 0:
            facts["pruned up to"] = "nothing"
        else:
            facts["pruned up to"] = number(node.pruned)
        facts["blocks since"] = number(node.first_block or None)
        facts["state since"] = number(node.first_state or None)
        facts["blobs since"] = number(node.first_blob or None)
        facts["objects since"] = number(node.first_object or None)
        facts["indexes since"] = number(node.first_indexed or None)
        if node.has_state_index is not None:
            facts["state index"] = "complete" if node.has_state_index else "incomplete"
        facts["receipts since"] = number(node.first_receipt or None)
        if node.first_log == 0:
            facts["logs since"] = "no gap found"
        else:
            facts["logs since"] = number(node.first_log)
        facts["block parameter"] = node.block_parameter
        facts["features"] = ", ".join(node.features or ())
        facts["exposed commands"] = ", ".join(probe.exposed)
    return facts
