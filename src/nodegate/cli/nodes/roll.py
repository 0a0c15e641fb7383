"""`nodegate nodes roll`: rolling restart or upgrade. Drains one node at a time and runs a command for it."""

from __future__ import annotations

import os
import subprocess
import sys
from functools import partial
from typing import TYPE_CHECKING, Annotated
from urllib.parse import urlsplit

import typer
from typer import Argument, Option

from nodegate.base.net.addresses import without_final_slash
from nodegate.cli.nodes import roll_rules
from nodegate.cli.nodes.naming import companions_of
from nodegate.cli.nodes.roll_rules import Selection, drain_objection, failed_ids, has_recovered, healthy_ids
from nodegate.cli.shared import options, output
from nodegate.cli.shared.options import JsonOptions
from nodegate.cli.shared.waiting import status, until, until_drained
from nodegate.errors import BadDocument, NodegateError, Unavailable, Unsafe
from nodegate.model import Intent, Status

if TYPE_CHECKING:
    from nodegate.cli.shared.client import AdminClient
    from nodegate.views.models import NodeDetail, NodeRow

EXIT_INTERRUPTED = 130


def roll_nodes(
    *,
    node_ids: Annotated[
        list[str] | None,
        Argument(
            metavar="ID",
            help="IDs of the nodes, in the order in which to restart them.",
            autocompletion=options.node_ids,
        ),
    ] = None,
    pool: Annotated[
        str | None,
        Option(
            "--pool",
            "-p",
            help="Restart all nodes of this pool, the least healthy first.",
            autocompletion=options.pools,
        ),
    ] = None,
    command: Annotated[
        str,
        Option(
            "--run",
            metavar="COMMAND",
            help="Shell command to run for each node. It gets the variables NODEGATE_NODE, NODEGATE_URL, NODEGATE_HOST, NODEGATE_POOL and NODEGATE_KIND.",
        ),
    ],
    timeout: Annotated[
        float, Option(min=0.1, help="Timeout for a node to drain, and again for it to recover.")
    ] = 600.0,
    dry_run: Annotated[
        bool, Option("--dry-run", help="Only show the order, and whether the first node can be drained.")
    ] = False,
    options: JsonOptions,
) -> None:
    """Restart or upgrade nodes one at a time (rolling upgrade).

    Drains each node in turn, runs a command for it, and waits until it is healthy and back in service. Stops if the
    pool cannot spare a node, the command fails, a node does not recover, or another node goes down.
    """
    if bool(node_ids) == (pool is not None):
        raise BadDocument.at("command line", "give either node IDs or --pool")
    daemon = options.client()
    selection = roll_rules.select(daemon.nodes().nodes, pool=pool, node_ids=node_ids or ())
    if selection.skipped and not options.as_json:
        output.note(f"skipped, because they are already drained or removed: {', '.join(selection.skipped)}")
    roll = _Roll(daemon, selection, command, timeout)
    error = None
    code = 0
    try:
        if dry_run:
            roll.check()
        else:
            roll.run()
    except NodegateError as stop:
        error = str(stop)
        code = stop.exit_code
    except KeyboardInterrupt:
        error = "stopped"
        code = EXIT_INTERRUPTED
    result = {"done": roll.done, "left": roll.left, "drained": roll.drained, "skipped": roll.skipped}
    if not options.printed({**result, "error": error}):
        _print_summary(roll, error, dry_run=dry_run)
    if code:
        raise typer.Exit(code)


class _Roll:
    """One rolling restart of the selected nodes.

    `done` lists the nodes whose command succeeded, and `skipped` those that somebody else took out of service.
    `drained` is the node that this run has drained and not yet returned to service.
    """

    def __init__(self, daemon: AdminClient, selection: Selection, command: str, timeout: float) -> None:
        self.done: list[str] = []
        self.skipped = list(selection.skipped)
        self.drained: str | None = None
        self._daemon = daemon
        self._nodes = selection.nodes
        self._healthy_companions = selection.healthy_companions
        self._command = command
        self._timeout = timeout
        self._healthy: frozenset[str] = frozenset()

    @property
    def left(self) -> list[str]:
        """The ids of the nodes that remain to be rolled, including one whose command failed."""
        return [node.id for node in self._nodes if node.id not in {*self.done, *self.skipped}]

    def check(self) -> None:
        """Raise Unsafe if the first node cannot be drained now."""
        for node in self._nodes[:1]:
            self._require_spare(node)

    def run(self) -> None:
        """Roll the selected nodes one at a time. Raises NodegateError with the reason if the roll must stop."""
        for selected in self._nodes:
            node = next((row for row in self._daemon.nodes().nodes if row.id == selected.id), None)
            if node is None or node.intent is not Intent.SERVE:
                self.skipped.append(selected.id)
                output.note(f"{selected.id} is skipped: it was drained or removed in the meantime")
                continue
            self._drain(node)
            output.note(f"{node.id} is drained; running the command")
            _run_command(self._command, node)
            self.done.append(node.id)
            self._restore(node)
            output.note(f"{node.id} serves again; {len(self.done)} of {len(self._nodes)} done")
        self._check_pools()

    def _drain(self, node: NodeRow) -> None:
        """Drain the node. On any failure, return it to service, since the command has not run yet."""
        self._require_spare(node)
        self.drained = node.id
        try:
            self._daemon.revise(node.id, {"intent": Intent.DRAIN.value})
            until_drained(self._daemon, node.id, self._timeout)
            self._require_spare(node)
        except BaseException:
            self._serve(node.id)
            raise

    def _restore(self, node: NodeRow) -> None:
        """Let the node serve once it is healthy."""
        apis = self._apis_of(node)
        for api in apis:
            self._await_recovery(api)
        self._serve(node.id)
        for api in apis:
            look = partial(self._daemon.node, api.id)
            until(
                look,
                lambda now: bool(now.serving or not now.weight),
                self._timeout,
                f"{api.id} does not serve",
            )
            self._healthy |= {api.id}

    def _apis_of(self, node: NodeRow) -> list[NodeRow]:
        """The node's row, followed by the row of its second API (such as gRPC) if that API was healthy when the rolling
        restart began."""
        return [node, *companions_of(node.id, self._healthy_companions)]

    def _await_recovery(self, node: NodeRow) -> None:
        probes: set[str | None] = set()

        def proven(now: NodeDetail) -> bool:
            """True once a probe that began after the restart command shows that the node has recovered. The first two
            probe results are ignored: the first predates the command, and the second may have been in flight during
            it."""
            probes.add(None if now.observed is None else now.observed.at)
            return len(probes) > 2 and has_recovered(now, node.status)

        look = partial(self._daemon.node, node.id)
        until(look, proven, self._timeout, f"{node.id} is not healthy again", state=_recovery)

    def _serve(self, node_id: str) -> None:
        """End the drain, unless the node has been marked for removal since."""
        if self._daemon.node(node_id).intent is Intent.DRAIN:
            self._daemon.revise(node_id, {"intent": Intent.SERVE.value})
        self.drained = None

    def _require_spare(self, node: NodeRow) -> None:
        """Raise Unsafe if draining `node` would leave too few healthy nodes in its pool, or if a node has gone down
        since the rolling restart began."""
        threshold = self._daemon.status().panic_threshold
        assert threshold is not None
        rows = self._check_pools()
        for api in self._apis_of(node):
            if why := drain_objection(api, rows, threshold):
                raise Unsafe(why)

    def _check_pools(self) -> list[NodeRow]:
        """Return all nodes of the pools that are being restarted. Raises Unsafe if a node that was healthy earlier in
        this run has gone down."""
        pools = {api.pool for node in self._nodes for api in self._apis_of(node)}
        rows = [row for row in self._daemon.nodes().nodes if row.pool in pools]
        if down := failed_ids(self._healthy, rows):
            raise Unsafe(f"{', '.join(down)} went down meanwhile")
        self._healthy |= healthy_ids(rows)
        return rows


def _recovery(node: NodeRow) -> str:
    if node.status is Status.UP and not node.reasons:
        return "waits for new probes"
    return status(node)


def _run_command(command: str, node: NodeRow) -> None:
    """Run the command with the node in its environment and its output on standard error. Raises Unavailable if it
    fails. Ctrl-C reaches the command too, and this waits for it to exit."""
    names = {
        "NODEGATE_NODE": node.id,
        "NODEGATE_URL": without_final_slash(node.url),
        "NODEGATE_HOST": urlsplit(node.url).hostname or "",
        "NODEGATE_POOL": node.pool,
        "NODEGATE_KIND": node.kind,
    }
    interrupted = False
    with subprocess.Popen(["sh", "-c", command], env=os.environ | names, stdout=sys.stderr) as process:
        while process.returncode is None:
            try:
                process.wait()
            except KeyboardInterrupt:
                interrupted = True
    if interrupted:
        raise KeyboardInterrupt
    if code := process.returncode:
        if code > 0:
            how = f"ended with exit code {code}"
        else:
            how = f"was ended by signal {-code}"
        raise Unavailable(f"the command for {node.id} {how}")


def _print_summary(roll: _Roll, error: str | None, *, dry_run: bool) -> None:
    if error:
        output.note(f"nodegate: {error}")
    if dry_run:
        output.note(f"would restart in this order: {', '.join(roll.left) or 'none'}")
        return
    output.note(f"done: {', '.join(roll.done) or 'none'}")
    if roll.drained:
        output.note(f"{roll.drained} stays drained; when it is healthy: nodegate nodes serve {roll.drained}")
    if roll.left:
        output.note(f"not done: {', '.join(roll.left)}")
        output.note(f"to continue, repeat the command with these nodes: {' '.join(roll.left)}")
