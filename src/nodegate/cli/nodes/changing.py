"""`nodegate nodes remove`, `drain`, `serve` and `set`: change several nodes, all of them or none."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Annotated, Any

from typer import Argument, Option

from nodegate.cli.common import options, output
from nodegate.cli.common.options import JsonOptions
from nodegate.cli.common.waiting import staying, until_drained, until_gone
from nodegate.cli.nodes.naming import emptied_pools, no_such_nodes, second_names
from nodegate.cli.nodes.values import Header, KeyPlace, ProviderOptions, changed, parse_headers, shown
from nodegate.common.errors import BadDocument, NodegateError, NotFound, Refused
from nodegate.common.model import Intent, Node, Source

if TYPE_CHECKING:
    from nodegate.cli.common.client import AdminClient
    from nodegate.core.views.models import NodeRow

NodeIds = Annotated[
    list[str], Argument(metavar="ID...", help="Ids of nodes.", autocompletion=options.node_ids)
]
Patience = Annotated[float, Option("--timeout", min=0.1, help="Seconds that --wait waits at most.")]
Yes = Annotated[bool, Option("--yes", "-y", help="Do not ask, even if a pool is left without nodes.")]


def remove_nodes(
    *,
    node_ids: NodeIds,
    now: Annotated[bool, Option("--now", help="Remove at once, without draining.")] = False,
    wait: Annotated[bool, Option("--wait", help="Wait until the nodes are removed.")] = False,
    timeout: Patience = 60.0,
    yes: Yes = False,
    options: JsonOptions,
) -> None:
    """Drain nodes, and remove them when their last requests are over. WebSockets are closed after a while."""
    with options.client() as daemon:
        rows = daemon.nodes().nodes
        ids = _existing(daemon, rows, node_ids, remove=True)
        names = ", ".join(ids)
        _warn(rows, ids, yes=yes)
        _each(ids, lambda node_id: daemon.send("DELETE", "nodes", node_id, now=now or None))
        if wait:
            with staying(
                f"{names}: removed when the last requests are over; `nodegate nodes serve ID` keeps one"
            ):
                for node_id in ids:
                    until_gone(daemon, node_id, timeout)
    if now or wait:
        options.tell({"removed": ids}, f"{names}: removed")
    else:
        options.tell({"removing": ids}, f"{names}: draining, then removed")


def drain_nodes(
    *,
    node_ids: NodeIds,
    wait: Annotated[bool, Option("--wait", help="Wait until the last request is over.")] = False,
    timeout: Patience = 60.0,
    yes: Yes = False,
    options: JsonOptions,
) -> None:
    """Send no new requests to nodes; running requests finish, and WebSockets are closed after a while."""
    with options.client() as daemon:
        rows = daemon.nodes().nodes
        ids = _existing(daemon, rows, node_ids)
        _warn(rows, ids, yes=yes)

        def drain(node_id: str) -> None:
            node = daemon.revise(node_id, {"intent": Intent.DRAIN.value})
            if wait:
                with staying(f"{node_id} stays drained until `nodegate nodes serve {node_id}`"):
                    node = until_drained(daemon, node_id, timeout)
            options.tell(node, f"{node_id} is {'drained' if wait else 'draining'}")

        _each(ids, drain)


def serve_nodes(*, node_ids: NodeIds, options: JsonOptions) -> None:
    """Let nodes serve again after a drain, as soon as they are healthy."""
    with options.client() as daemon:

        def serve(node_id: str) -> None:
            node = daemon.revise(node_id, {"intent": Intent.SERVE.value})
            options.tell(node, f"{node_id} may serve; it is {node.status.value}")

        _each(_existing(daemon, daemon.nodes().nodes, node_ids), serve)


def set_nodes(
    *,
    node_ids: NodeIds,
    weight: Annotated[int | None, Option(min=0, max=256, help="Share of requests; 0: none.")] = None,
    maxconn: Annotated[int | None, Option(min=0, help="Concurrent requests; 0: as the pool says.")] = None,
    pool: Annotated[
        str | None, Option("--pool", "-p", help="Pool to move to.", autocompletion=options.pools)
    ] = None,
    tier: Annotated[
        int | None, Option(min=1, max=9, help="2 and more: serves when lower tiers cannot.")
    ] = None,
    key: KeyPlace = None,
    header: Header = None,
    provider: ProviderOptions,
    yes: Yes = False,
    options: JsonOptions,
) -> None:
    """Change the weight, request limit, pool, tier, key, headers or provider's limits of nodes while they serve."""
    wanted = {
        "weight": weight, "maxconn": maxconn, "pool": pool, "tier": tier, "key": key,
        "headers": parse_headers(header) if header else None,
    }  # fmt: skip
    changes: dict[str, Any] = {name: value for name, value in wanted.items() if value is not None}
    grants = provider.given()
    if not changes and not grants:
        message = "say what to change: --weight, --maxconn, --pool, --tier, --key or --header, or what its provider grants"
        raise BadDocument.at("command line", message)
    summary = ", ".join(
        f"{name.replace('_', ' ')} {shown(name, value)}" for name, value in (changes | grants).items()
    )
    with options.client() as daemon:
        rows = daemon.nodes().nodes
        ids = _existing(daemon, rows, node_ids)
        known = list(rows)
        if weight == 0:
            _warn(rows, ids, yes=yes)

        def change(node_id: str) -> None:
            version = None
            if grants:  # are sent as a whole: somebody else's change in between must not be lost
                before = daemon.node(node_id)
                version = before.version
                changes["provider"] = changed(
                    {} if before.provider is None else before.provider.model_dump(mode="json"), grants
                )
            wanted = changes | ({"maxconn": None} if maxconn == 0 else {})
            node = daemon.revise(node_id, wanted, version=version)
            if pool is not None:
                tell_second_names([node], known)
                known.append(node)
            options.tell(node, f"{node_id} has {summary} now")

        _each(ids, change)


def tell_second_names(new: Sequence[Node | NodeRow], known: Iterable[NodeRow]) -> None:
    """Say on standard error which nodes of `new` are in their pools under another name, too. `known` are the nodes as they
    were."""
    from nodegate.core.views.nodes import record_of

    records = [each if isinstance(each, Node) else record_of(each) for each in (*known, *new)]
    for sentence in second_names([each.id for each in new], records):
        output.note(sentence)


def _existing(
    daemon: AdminClient, rows: Sequence[NodeRow], typed: Sequence[str], *, remove: bool = False
) -> tuple[str, ...]:
    """The ids, each once. Raises NotFound for all that there are not, and Refused for one that cannot be removed, before
    anything is changed."""
    ids = tuple(dict.fromkeys(typed))
    known = {row.id: row for row in rows}
    if missing := [node_id for node_id in ids if node_id not in known and not _is_new(daemon, node_id)]:
        raise no_such_nodes(missing, rows)
    if remove:
        from nodegate.nodes.registry.consul.records import FOREIGN
        from nodegate.nodes.sources.registry import CANNOT_GO

        for row in (known[node_id] for node_id in ids if node_id in known):
            if row.source is Source.SERVICE:
                raise Refused(FOREIGN.format(row.id))
            if row.source in CANNOT_GO:
                raise Refused(f"node {row.id!r} {CANNOT_GO[row.source]}")
    return ids


def _is_new(daemon: AdminClient, node_id: str) -> bool:
    """Whether the registry has a node that the gateway has not seen yet: it takes a change of nothing."""
    try:
        daemon.revise(node_id, {}, wait=0)
    except NotFound:
        return False
    return True


def _warn(rows: Sequence[NodeRow], going: Sequence[str], *, yes: bool) -> None:
    """Say which pools would be left without a node that serves. Raises Unsafe when somebody at a terminal then does not
    want it any more."""
    pools = emptied_pools(rows, going)
    for pool in pools:
        output.note(f"no other node of pool {pool} serves: its clients will get errors")
    if pools and not yes and output.is_interactive():
        output.confirm()


def _each(node_ids: Sequence[str], change: Callable[[str], object]) -> None:
    """Change one after the other. Where one fails, it is said which are changed already."""
    for place, node_id in enumerate(node_ids):
        try:
            change(node_id)
        except (NodegateError, KeyboardInterrupt):
            if len(node_ids) > 1:
                done, left = (", ".join(part) or "none" for part in (node_ids[:place], node_ids[place:]))
                output.note(f"done: {done}; not done: {left}")
            raise
