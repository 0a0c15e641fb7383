"""`nodegate nodes`: lists, adds, changes, drains and removes nodes."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any
from urllib.parse import urlsplit

import typer
from rich.live import Live
from typer import Argument, Option

from nodegate.base.chains import PRIMARY_KIND
from nodegate.cli.nodes import changing, errors, roll, transfer
from nodegate.cli.nodes.changing import WaitTimeout, warn_duplicate_addresses
from nodegate.cli.nodes.naming import no_such_nodes
from nodegate.cli.nodes.values import (
    Header,
    KeyReference,
    Label,
    OwnershipOption,
    ProviderOptions,
    label_pairs,
    merge_provider,
    parse_headers,
    parse_options,
)
from nodegate.cli.shared import options, output
from nodegate.cli.shared.fleet import (
    costs_listing,
    errors_listing,
    methods_listing,
    node_facts,
    nodes_listing,
)
from nodegate.cli.shared.options import JsonOptions
from nodegate.cli.shared.waiting import note_on_interrupt, until
from nodegate.errors import NotFound, Unavailable
from nodegate.model import Status
from nodegate.model.companions import LABEL, companion_name
from nodegate.views.state_index import state_index_advice

if TYPE_CHECKING:
    from nodegate.views.models import NodeDetail

nodes = typer.Typer(
    no_args_is_help=True, help="Manage the gateway's nodes. Changes take effect without a restart."
)

PoolFilter = Annotated[
    str | None, Option("--pool", "-p", help="Only nodes of this pool.", autocompletion=options.pools)
]
KindFilter = Annotated[
    str | None, Option("--kind", "-k", help="Only nodes of this kind.", autocompletion=options.kinds)
]

MIN_SUSPECTED_KEY_CHARS = 6
"""A URL path segment of at least this length may be an undetected API key."""


@nodes.command("list")
def list_nodes(
    *,
    pool: PoolFilter = None,
    kind: KindFilter = None,
    status: Annotated[Status | None, Option("--status", "-s", help="Only nodes with this status.")] = None,
    label: Annotated[
        list[str] | None,
        Option("--label", "-l", metavar="NAME=VALUE", help="Only nodes with this label. Repeatable."),
    ] = None,
    watch: Annotated[bool, Option("--watch", "-w", help="Refresh the list until Ctrl-C.")] = False,
    interval: Annotated[float, Option(min=0.1, help="Time between updates with --watch.")] = 1.0,
    wide: Annotated[bool, Option("--wide", help="Also show the URLs.")] = False,
    options: JsonOptions,
) -> None:
    """List nodes with their health, height, lag, latency and requests."""
    empty_message = "no nodes; add one with `nodegate nodes add URL`"
    label_pairs(label)
    if pool or kind or status or label:
        empty_message = "no node matches; `nodegate nodes list` shows all"
    screen = output.console()
    fetch = partial(options.client().nodes, pool=pool, kind=kind, status=status, label=label)
    if watch and screen.is_terminal and not options.as_json:
        with Live(console=screen, auto_refresh=False, vertical_overflow="crop") as live:
            while True:
                try:
                    live.update(nodes_listing(fetch().nodes, wide=wide), refresh=True)
                except Unavailable as error:  # the daemon may be restarting
                    live.update(output.cell(str(error)), refresh=True)
                time.sleep(interval)
    while True:
        document = fetch()
        if not options.printed(document) and document.nodes:
            output.show(nodes_listing(document.nodes, wide=wide))
        elif not options.as_json:
            output.note(empty_message)
        if not watch:
            return
        time.sleep(interval)


@nodes.command("show")
def show_node(
    *,
    node_id: Annotated[str, Argument(metavar="ID", help="ID of the node.", autocompletion=options.node_ids)],
    options: JsonOptions,
) -> None:
    """Show one node's settings, health, last probe, and state in HAProxy."""
    daemon = options.client()
    try:
        detail = daemon.node(node_id)
    except NotFound:
        raise no_such_nodes([node_id], daemon.nodes().nodes) from None
    if not options.printed(detail):
        output.console().print(output.facts_table(node_facts(detail)))
        if advice := state_index_advice(detail.has_state_index, detail.features):
            output.console().print("", *advice, sep="\n", markup=False)
        if detail.methods:
            output.console().print()
            output.show(errors_listing(detail))


@nodes.command("add")
def add_node(
    *,
    url: Annotated[str, Argument(metavar="URL", help="URL of the node's API.")],
    kind: Annotated[
        str | None,
        Option(
            "--kind",
            "-k",
            autocompletion=options.kinds,
            help="Kind of node, such as evm (default: detected).",
        ),
    ] = None,
    pool: Annotated[
        str | None, Option("--pool", "-p", help="Pool to join (default: main).", autocompletion=options.pools)
    ] = None,
    node_id: Annotated[
        str | None, Option("--id", help="ID of the node (default: derived from its host and port).")
    ] = None,
    weight: Annotated[
        int | None, Option(min=0, max=256, help="Load balancing weight, 0 to 256 (default: 100).")
    ] = None,
    maxconn: Annotated[
        int | None, Option(min=1, help="Maximum concurrent requests (default: the pool's limit).")
    ] = None,
    tier: Annotated[
        int | None,
        Option(min=1, max=9, help="Failover tier, 1 to 9; tiers 2 and up are backups (default: 1)."),
    ] = None,
    tls_verify: Annotated[
        bool, Option("--tls-verify/--no-tls-verify", help="Verify the node's TLS certificate.")
    ] = True,
    option: Annotated[
        list[str] | None,
        Option("--option", "-o", metavar="KEY=VALUE", help="Option for this kind of node. Repeatable."),
    ] = None,
    ownership: OwnershipOption = None,
    provider: ProviderOptions,
    key: KeyReference = None,
    header: Header = None,
    label: Label = None,
    wait: Annotated[bool, Option("--wait", help="Wait until the node is healthy and in service.")] = False,
    timeout: WaitTimeout = 60.0,
    options: JsonOptions,
) -> None:
    """Add a node. It gets requests as soon as it is healthy."""
    from nodegate.views.models import NodeDetail

    given = parse_options(option or [])
    headers = parse_headers(header or [])
    labels = label_pairs(label)
    if kind is None:
        from nodegate.cli.shared.detection import find_node, grpc_port_of

        found, reading = asyncio.run(
            find_node(url, "URL", tls_verify=tls_verify, options=given, headers=headers, key=key)
        )
        is_wanted = found.kind == PRIMARY_KIND and LABEL not in labels and _has_grpc(options, pool or "main")
        if is_wanted and (port := asyncio.run(grpc_port_of(found, reading.chain))):
            labels = {**labels, LABEL: str(port)}
        url = found.url
        kind = found.kind
        headers = dict(found.headers)
        key = found.key
        given = dict(found.options)
    optional = {
        "pool": pool,
        "id": node_id,
        "weight": weight,
        "maxconn": maxconn,
        "tier": tier,
        "ownership": ownership,
        "key": key,
        "headers": headers or None,
        "labels": labels or None,
    }
    document: dict[str, Any] = {"url": url, "kind": kind, "tls_verify": tls_verify, "options": given}
    document |= {key: value for key, value in optional.items() if value is not None}
    if limits := provider.given():
        document["provider"] = merge_provider({}, limits)
    daemon = options.client()
    known = daemon.nodes().nodes
    node = added = daemon.call(NodeDetail, "POST", "nodes", document=document)
    warn_duplicate_addresses([node], known)

    def look() -> NodeDetail:
        # Until the daemon has reread the registry, which a reload can delay, it does not find the new node. Use the
        # response to the POST meanwhile.
        with suppress(NotFound):
            return daemon.node(added.id)
        return added

    def serves(row: NodeDetail) -> bool:
        return row.status is Status.UP and row.serving is True

    if wait:
        with note_on_interrupt(f"{node.id} stays added, and serves as soon as it is healthy"):
            node = until(look, serves, timeout, f"{node.id} does not serve")
    options.report(node, f"{node.id} is added{_key_note(node)}")


def _has_grpc(options: JsonOptions, pool: str) -> bool:
    return companion_name(pool) in options.client().status().endpoints


def _key_note(node: NodeDetail) -> str:
    """A phrase for the message about an added node. It says where the node's API key is stored, or warns that the URL's
    path may contain a key that was not recognised. Empty if neither applies."""
    if node.key is not None:
        return f"; its key is stored in {node.key}, and lists show {{key}} instead"
    if any(len(part) >= MIN_SUSPECTED_KEY_CHARS for part in urlsplit(node.url).path.split("/")):
        return "; no key was found in its URL: if it contains one, replace it with {key} and give its source with --key"
    return ""


def node_costs(
    *,
    node_ids: Annotated[
        list[str] | None,
        Argument(
            metavar="ID",
            help="Show the calls of these nodes by method.",
            autocompletion=options.node_ids,
        ),
    ] = None,
    options: JsonOptions,
) -> None:
    """Show the calls, remaining quotas and costs of provider nodes.

    Days and months are in UTC.
    """
    from nodegate.views.costs import CostsDocument

    document = options.call(CostsDocument, "GET", "costs")
    known = {node.id: node for node in document.nodes}
    if unknown := [node_id for node_id in node_ids or () if node_id not in known]:
        raise NotFound(f"there is no node {unknown[0]!r} with a provider: `nodegate nodes costs` lists them")
    chosen = tuple(known[node_id] for node_id in node_ids or known)
    if options.printed(document.model_copy(update={"nodes": chosen})):
        return
    if not chosen:
        output.note("no node has a provider; `nodegate nodes set ID --price 50 --currency EUR` gives it one")
    elif node_ids:
        output.show(methods_listing(chosen))
    else:
        output.show(costs_listing(chosen))


nodes.command("remove")(changing.remove_nodes)
nodes.command("drain")(changing.drain_nodes)
nodes.command("serve")(changing.serve_nodes)
nodes.command("set")(changing.set_nodes)
nodes.command("costs")(node_costs)
nodes.command("errors")(errors.node_errors)
nodes.command("roll")(roll.roll_nodes)
nodes.command("import")(transfer.import_nodes)
nodes.command("export")(transfer.export_nodes)
