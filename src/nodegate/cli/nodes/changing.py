"""`nodegate nodes remove`, `drain`, `serve` and `set`: change several nodes, all of them or none."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Annotated, Any

from typer import Argument, Option

from nodegate.cli.nodes.naming import duplicate_address_warnings, emptied_pools, no_such_nodes
from nodegate.cli.nodes.values import (
    Header,
    KeyReference,
    Label,
    OwnershipOption,
    ProviderOptions,
    format_value,
    label_pairs,
    merge_provider,
    parse_headers,
)
from nodegate.cli.shared import options, output
from nodegate.cli.shared.options import JsonOptions
from nodegate.cli.shared.waiting import note_on_interrupt, until_drained, until_gone
from nodegate.errors import BadDocument, NodegateError, NotFound, Refused
from nodegate.model import Intent, Node, Source

if TYPE_CHECKING:
    from nodegate.cli.shared.client import AdminClient
    from nodegate.views.models import NodeRow

NodeIds = Annotated[
    list[str], Argument(metavar="ID", help="IDs of the nodes.", autocompletion=options.node_ids)
]
WaitTimeout = Annotated[float, Option("--timeout", min=0.1, help="Timeout for --wait.")]
Yes = Annotated[
    bool, Option("--yes", "-y", help="Skip the confirmation, even if a pool is left without nodes.")
]


def remove_nodes(
    *,
    node_ids: NodeIds,
    now: Annotated[bool, Option("--now", help="Remove immediately, without draining.")] = False,
    wait: Annotated[bool, Option("--wait", help="Wait until the nodes are removed.")] = False,
    timeout: WaitTimeout = 60.0,
    yes: Yes = False,
    options: JsonOptions,
) -> None:
    """Drain nodes, then remove them.

    Requests in flight finish first. WebSockets are closed after a grace period.
    """
    daemon = options.client()
    rows = daemon.nodes().nodes
    ids = _existing(daemon, rows, node_ids, remove=True)
    names = ", ".join(ids)
    _warn(rows, ids, yes=yes)
    _each(ids, lambda node_id: daemon.send("DELETE", "nodes", node_id, now=now or None))
    if wait:
        with note_on_interrupt(
            f"{names}: will be removed when the last requests finish; `nodegate nodes serve ID` cancels that"
        ):
            for node_id in ids:
                until_gone(daemon, node_id, timeout)
    if now or wait:
        options.report({"removed": ids}, f"{names}: removed")
    else:
        options.report({"removing": ids}, f"{names}: draining, then removed")


def drain_nodes(
    *,
    node_ids: NodeIds,
    wait: Annotated[bool, Option("--wait", help="Wait until the last request finishes.")] = False,
    timeout: WaitTimeout = 60.0,
    yes: Yes = False,
    options: JsonOptions,
) -> None:
    """Stop sending new requests to nodes.

    Requests in flight finish. WebSockets are closed after a grace period.
    """
    daemon = options.client()
    rows = daemon.nodes().nodes
    ids = _existing(daemon, rows, node_ids)
    _warn(rows, ids, yes=yes)

    def drain(node_id: str) -> None:
        node = daemon.revise(node_id, {"intent": Intent.DRAIN.value})
        if wait:
            with note_on_interrupt(f"{node_id} stays drained until `nodegate nodes serve {node_id}`"):
                node = until_drained(daemon, node_id, timeout)
        progress = "drained" if wait else "draining"
        options.report(node, f"{node_id} is {progress}")

    _each(ids, drain)


def serve_nodes(*, node_ids: NodeIds, options: JsonOptions) -> None:
    """Return drained nodes to service, as soon as they are healthy. This also lifts their owner's suspension."""
    daemon = options.client()

    def serve(node_id: str) -> None:
        node = daemon.revise(node_id, {"intent": Intent.SERVE.value})
        options.report(node, f"{node_id} may serve; it is {node.status.value}")

    _each(_existing(daemon, daemon.nodes().nodes, node_ids), serve)


def set_nodes(
    *,
    node_ids: NodeIds,
    weight: Annotated[
        int | None,
        Option(min=0, max=256, help="Load balancing weight, 0 to 256; with 0 the node gets no requests."),
    ] = None,
    maxconn: Annotated[
        int | None, Option(min=0, help="Maximum concurrent requests; 0 means the pool's limit.")
    ] = None,
    pool: Annotated[
        str | None, Option("--pool", "-p", help="Move the nodes to this pool.", autocompletion=options.pools)
    ] = None,
    tier: Annotated[
        int | None, Option(min=1, max=9, help="Failover tier, 1 to 9; tiers 2 and up are backups.")
    ] = None,
    key: KeyReference = None,
    header: Header = None,
    label: Label = None,
    ownership: OwnershipOption = None,
    provider: ProviderOptions,
    yes: Yes = False,
    options: JsonOptions,
) -> None:
    """Change the settings of nodes, such as weight, pool, tier or quota."""
    wanted = {
        "weight": weight,
        "maxconn": maxconn,
        "pool": pool,
        "tier": tier,
        "ownership": ownership,
        "key": key,
        "headers": parse_headers(header) if header else None,
        "labels": label_pairs(label) or None,
    }
    changes: dict[str, Any] = {name: value for name, value in wanted.items() if value is not None}
    limits = provider.given()
    if not changes and not limits:
        message = "nothing to change: give --ownership, --weight, --maxconn, --pool, --tier, --label, --key or --header, or a provider limit"
        raise BadDocument.at("command line", message)
    summary = ", ".join(
        f"{name.replace('_', ' ')} {format_value(name, value)}" for name, value in (changes | limits).items()
    )
    daemon = options.client()
    rows = daemon.nodes().nodes
    ids = _existing(daemon, rows, node_ids)
    known = list(rows)
    if weight == 0:
        _warn(rows, ids, yes=yes)

    def change(node_id: str) -> None:
        version = None
        # The API replaces limits and labels as a whole. Send the version that was read, so that a concurrent change
        # is detected instead of overwritten.
        if limits or label:
            before = daemon.node(node_id)
            version = before.version
        if limits:
            current = {} if before.provider is None else before.provider.model_dump(mode="json")
            changes["provider"] = merge_provider(current, limits)
        if label:
            merged = {**before.labels, **label_pairs(label)}
            changes["labels"] = {name: value for name, value in merged.items() if value}
        wanted = dict(changes)
        if maxconn == 0:
            wanted["maxconn"] = None
        node = daemon.revise(node_id, wanted, version=version)
        if pool is not None:
            warn_duplicate_addresses([node], known)
            known.append(node)
        options.report(node, f"{node_id} has {summary} now")

    _each(ids, change)


def warn_duplicate_addresses(new: Sequence[Node | NodeRow], known: Iterable[NodeRow]) -> None:
    """Warn if a node in `new` has the same address as another node of its pool. `known` are the nodes that the gateway
    already had."""
    from nodegate.views.nodes import record_of

    records = [each if isinstance(each, Node) else record_of(each) for each in (*known, *new)]
    for warning in duplicate_address_warnings([each.id for each in new], records):
        output.note(warning)


def _existing(
    daemon: AdminClient, rows: Sequence[NodeRow], typed: Sequence[str], *, remove: bool = False
) -> tuple[str, ...]:
    """Validate the `typed` node ids before anything is changed, and return them without duplicates. Raises NotFound,
    naming all unknown ids. With `remove`, raises Refused for a node that cannot be removed."""
    ids = tuple(dict.fromkeys(typed))
    known = {row.id: row for row in rows}
    if missing := [node_id for node_id in ids if node_id not in known and not _is_new(daemon, node_id)]:
        raise no_such_nodes(missing, rows)
    if remove:
        from nodegate.nodes.registry.consul.nodes import EXTERNAL_SERVICE_ERROR
        from nodegate.nodes.sources.registry import NOT_REMOVABLE

        for row in (known[node_id] for node_id in ids if node_id in known):
            if row.source is Source.SERVICE:
                raise Refused(EXTERNAL_SERVICE_ERROR.format(row.id))
            if row.source in NOT_REMOVABLE:
                raise Refused(f"node {row.id!r} {NOT_REMOVABLE[row.source]}")
    return ids


def _is_new(daemon: AdminClient, node_id: str) -> bool:
    """True if the registry has this node, even if the daemon does not list it yet. The test is an update without
    changes, which fails only for an unknown node."""
    try:
        daemon.revise(node_id, {}, wait=0)
    except NotFound:
        return False
    return True


def _warn(rows: Sequence[NodeRow], leaving: Sequence[str], *, yes: bool) -> None:
    """Warn about pools that would have no serving node. Raises Unsafe if the user then declines to continue."""
    pools = emptied_pools(rows, leaving)
    for pool in pools:
        output.note(f"no other node of pool {pool} serves: its clients will get errors")
    if pools and not yes and output.is_interactive():
        output.confirm()


def _each(node_ids: Sequence[str], change: Callable[[str], object]) -> None:
    """Apply `change` to each node in turn. On failure, print which nodes were already changed."""
    for index, node_id in enumerate(node_ids):
        try:
            change(node_id)
        except (NodegateError, KeyboardInterrupt):
            if len(node_ids) > 1:
                done, left = (", ".join(part) or "none" for part in (node_ids[:index], node_ids[index:]))
                output.note(f"done: {done}; not done: {left}")
            raise
