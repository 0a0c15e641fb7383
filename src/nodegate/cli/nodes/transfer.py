"""`nodegate nodes import` and `export`. An import, from a file or from Consul's services, is all or nothing."""

from __future__ import annotations

import asyncio
import json
import os
import re
import sys
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, Annotated, TypeVar

from pydantic import ValidationError
from typer import Argument, Option

from nodegate.base.documents import Document
from nodegate.base.files import write
from nodegate.base.files.text import UnusableFile, read_text
from nodegate.cli.nodes.changing import warn_duplicate_addresses
from nodegate.cli.shared import output
from nodegate.cli.shared.options import DaemonOptions, JsonOptions, errors_at
from nodegate.cli.shared.waiting import note_on_interrupt
from nodegate.daemon.clock import SteadyClock
from nodegate.errors import BadDocument, Fault
from nodegate.model import Intent, Ownership, Source
from nodegate.nodes.catalog import Catalog

if TYPE_CHECKING:
    from nodegate.cli.shared.client import AdminClient
    from nodegate.nodes.records.node import NodeDocument
    from nodegate.views.models import NodeRow
    from nodegate.views.nodes import ImportDocument

F = TypeVar("F", bound=str)

CONSUL = "consul-json"
TIMEOUT = 900.0
"""Seconds for a whole import; the registry writes each node to disk."""
TagPrefix = Annotated[str, Option("--tag-prefix", help="Prefix of the routing tags on Consul services.")]


def export_nodes(
    *,
    format_name: Annotated[
        str | None,
        Option(
            "--format",
            "-f",
            metavar="FORMAT",
            help="Output format: json, toml or plain (default: by the file's extension).",
        ),
    ] = None,
    form: Annotated[
        str | None,
        Option(
            "--to", metavar="consul-json", help="Write service definitions for `consul services register`."
        ),
    ] = None,
    tag_prefix: TagPrefix = "urlprefix-",
    to: Annotated[Path | None, Option("--output", "-o", metavar="FILE", help="File to write.")] = None,
    pool: Annotated[str | None, Option("--pool", "-p", help="Only nodes of this pool.")] = None,
    options: DaemonOptions,
) -> None:
    """Export all nodes in a format that `import` reads.

    The default is JSON on standard output.
    """
    from nodegate.nodes.records.importing import FORMATS, format_nodes, format_of
    from nodegate.views.nodes import record_of

    if form not in {None, CONSUL}:
        raise BadDocument.at("--to", f"{form!r} is not {CONSUL}")
    daemon = options.client()
    if form is not None:
        text = _for_consul(daemon, pool, tag_prefix)
    else:
        rows = _declared(daemon, pool)
        written_as = choose_format(format_name, FORMATS) or format_of(str(to) if to else "x.json")
        if written_as == "plain":
            rows = _without_suspended(rows)
        text = format_nodes(map(record_of, rows), written_as)
    if to is None or str(to) == "-":
        sys.stdout.write(text)
    else:
        write(to, text)


def _without_suspended(rows: Sequence[NodeRow]) -> tuple[NodeRow, ...]:
    """Leave out the nodes whose owner is suspended, and print a note for each. Some export formats cannot mark a node
    as drained, so an import would put these nodes back into service."""
    for row in rows:
        if row.suspended:
            output.note(f"{row.id}: its owner is suspended; it is left out")
    return tuple(row for row in rows if not row.suspended)


def _declared(daemon: AdminClient, pool: str | None) -> Sequence[NodeRow]:
    """The nodes to export. Companions (a node's second API) are left out: an import recreates them from labels."""
    return [row for row in daemon.nodes(pool=pool).nodes if row.source is not Source.COMPANION]


def _for_consul(daemon: AdminClient, pool: str | None, tag_prefix: str) -> str:
    """Format all nodes as JSON for `consul services register`. Prints a note for each node that is marked for draining
    or removal, because Consul cannot represent that."""
    from nodegate.nodes.registry.consul.convert import service_definitions
    from nodegate.settings.registry import RegistrySettings
    from nodegate.settings.sections import ProbeSettings
    from nodegate.views.nodes import record_of

    nodes = [record_of(row) for row in _without_suspended(_declared(daemon, pool))]
    routes = daemon.text("/api/routes", raw="", all="")
    document = service_definitions(nodes, routes, RegistrySettings(), ProbeSettings(), tag_prefix)
    for node in nodes:
        if node.intent is not Intent.SERVE:
            lost = "it is left out" if node.intent is Intent.REMOVE else "Consul cannot represent it"
            output.note(f"{node.id}: its intent is {node.intent.value}; {lost}")
    return json.dumps(document, indent=2, ensure_ascii=False) + "\n"


def choose_format(name: str | None, formats: Sequence[F]) -> F | None:
    """Validate --format against `formats`; None if it is not given. Raises BadDocument."""
    found = next((known for known in formats if name == known), None)
    if name is not None and found is None:
        raise BadDocument.at("--format", f"{name!r} is none of {', '.join(formats)}")
    return found


OUTCOMES = ("added", "updated", "unchanged", "differs")


def import_nodes(
    *,
    file: Annotated[
        str | None, Argument(metavar="FILE", help="File to read, or - for standard input.")
    ] = None,
    source: Annotated[
        str | None,
        Option(
            "--from",
            metavar="URL",
            help="Import the services of Consul at consul://HOST:PORT, instead of a file.",
        ),
    ] = None,
    token_file: Annotated[
        Path | None, Option(metavar="FILE", help="File with the Consul token (default: $CONSUL_HTTP_TOKEN).")
    ] = None,
    tls_ca: Annotated[
        Path | None, Option(metavar="FILE", help="CA certificate for verifying Consul.")
    ] = None,
    tag_prefix: TagPrefix = "urlprefix-",
    form: Annotated[
        str | None,
        Option(
            "--format",
            "-f",
            metavar="FORMAT",
            help="Input format: json, toml, yaml, csv, plain, or servers for HAProxy and nginx server lines (default: detected).",
        ),
    ] = None,
    kind: Annotated[str | None, Option("--kind", "-k", help="Default kind for the listed nodes.")] = None,
    pool: Annotated[str | None, Option("--pool", "-p", help="Default pool for the listed nodes.")] = None,
    block: Annotated[
        list[str] | None,
        Option(metavar="NAME", help="Import only this upstream, backend or group of the file. Repeatable."),
    ] = None,
    update: Annotated[
        bool, Option("--update", help="Update existing nodes, instead of leaving them unchanged.")
    ] = False,
    dry_run: Annotated[bool, Option("--dry-run", help="Show the result without changing anything.")] = False,
    options: JsonOptions,
) -> None:
    """Import nodes from a file or from Consul.

    If one node is invalid, none is added. Unknown fields are reported.
    """
    from nodegate.views.nodes import ImportDocument

    if source is not None and file is None and not block:
        nodes, left, document = _read_consul(source, token_file, tls_ca, tag_prefix)
    elif file is not None and source is None:
        nodes, left, document = _read_file(file, form, kind, pool, block or ())
    else:
        raise BadDocument.at("FILE", "give either a file or --from consul://HOST:PORT; --block needs a file")
    known: Sequence[NodeRow] = ()
    if dry_run and options.no_daemon():
        outcome = _all_new(nodes)
        left = [*left, "no gateway is running here, so nothing was compared"]
    else:
        documents = [node.model_dump(mode="json", exclude_unset=True) for node in nodes]
        try:
            with note_on_interrupt("the gateway may still import the list; see `nodegate nodes list`"):
                daemon = options.client()
                known = daemon.nodes().nodes
                outcome = daemon.call(
                    ImportDocument,
                    "POST",
                    "nodes",
                    "import",
                    timeout=TIMEOUT,
                    document={"nodes": documents, "update": update, "dry_run": dry_run},
                )
        except BadDocument as error:
            raise BadDocument(_with_line(fault, document) for fault in error.faults) from error
        left = [*left, *_suspension_notes(nodes, known)]
    rows = zip(outcome.nodes, nodes, strict=True)
    warn_duplicate_addresses([node.node() for row, node in rows if row.outcome == OUTCOMES[0]], known)
    _print_outcome(outcome, left, options, dry_run=dry_run)


def _suspension_notes(listed: Sequence[NodeDocument], known: Sequence[NodeRow]) -> list[str]:
    from nodegate.model.trust import owner_of

    suspended = [row for row in known if row.suspended]
    return [
        f"{node.id} is drained, because its owner is suspended; `nodegate nodes serve` lifts that"
        for node in (document.node() for document in listed)
        if node.intent is Intent.SERVE
        and node.ownership in {None, Ownership.THIRD_PARTY}
        and any(
            row.id == node.id or (node.is_third_party and row.owner == owner_of(node)) for row in suspended
        )
    ]


ParsedNodes = tuple["Sequence[NodeDocument]", "Sequence[str]", "Document"]
"""The result of reading a node list: the nodes, a note for each thing that was skipped, and the source document, which
supplies line numbers for errors."""


def _read_file(
    file: str, given: str | None, kind: str | None, pool: str | None, blocks: Sequence[str]
) -> ParsedNodes:
    from nodegate.nodes.records.lists.read import FORMS, form_of, read_list

    name = "standard input" if file == "-" else file
    with errors_at(name):
        text = read_text(Path(file))
    form = choose_format(given, FORMS) or form_of(text, file)
    if kind is None and form == "plain":
        from nodegate.cli.shared.detection import with_kinds_in

        text = with_kinds_in(text, name)
    disk = None if file == "-" else LocalFiles(Path(os.path.expanduser(file)))
    found = read_list(
        text, name, form=form, kind=kind, pool=pool, blocks=blocks, environ=os.environ, disk=disk
    )
    left = []
    if found.ignored:
        left = [f"ignored, because nodes have no such fields: {', '.join(found.ignored)}"]
    return found.nodes, [*left, *found.reasons(), *map(str, found.notes)], found.document


def _read_consul(source: str, token_file: Path | None, tls_ca: Path | None, tag_prefix: str) -> ParsedNodes:
    """Read the services of the Consul at the URL `source` as nodes. Raises BadDocument for an invalid URL, and another
    NodegateError if a request to Consul fails."""
    from nodegate.nodes.consul.watch import CatalogWatch
    from nodegate.nodes.records.node import NodeDocument, document_of
    from nodegate.nodes.registry.consul.convert import import_services
    from nodegate.nodes.registry.make import make_client
    from nodegate.settings.fabio import FabioSettings
    from nodegate.settings.registry import RegistrySettings

    try:
        settings = RegistrySettings.model_validate(
            {"url": source, "token_file": token_file, "tls_ca": tls_ca}
        )
        fabio = FabioSettings(tag_prefix=tag_prefix)
    except ValidationError as error:
        message = "; ".join(item["msg"].removeprefix("Value error, ") for item in error.errors())
        raise BadDocument.at("--from", message) from error
    if not settings.consul_urls:
        raise BadDocument.at("--from", "write an address such as consul://127.0.0.1:8500")

    async def read() -> Catalog:
        async with make_client(settings, os.environ) as client:
            watch = CatalogWatch(client, SteadyClock())
            try:
                return await watch.read()
            finally:
                await watch.close()

    taken = import_services(asyncio.run(read()).instances, fabio)
    nodes = [NodeDocument.model_validate(document_of(node)) for node in taken.nodes]
    return nodes, taken.warnings, Document(file=source, data={}, lines={})


def _with_line(fault: Fault, document: Document) -> Fault:
    found = re.match(r"nodes\[([0-9]+)\]\.?(\w*)", fault.key)
    if found is None:
        return fault
    return replace(document.fault(("nodes", int(found[1]), found[2]), fault.message), key=fault.key)


def _all_new(nodes: Sequence[NodeDocument]) -> ImportDocument:
    from nodegate.views.nodes import ImportDocument, ImportRow

    rows = (
        ImportRow(id=node.id, url=node.url, kind=node.kind, pool=node.pool, outcome=OUTCOMES[0], changes=())
        for node in (document.node() for document in nodes)
    )
    return ImportDocument(nodes=tuple(rows))


def _print_outcome(
    outcome: ImportDocument, left: Sequence[str], options: JsonOptions, *, dry_run: bool
) -> None:
    counts = Counter(row.outcome for row in outcome.nodes)
    # The JSON output has a field "failed", but it is always empty: an import adds all nodes or none.
    more = {"failed": {}, "left": list(left), "left_out": list(left)}
    if options.printed({word: counts[word] for word in OUTCOMES} | more | outcome.model_dump(mode="json")):
        return
    if dry_run and outcome.nodes:
        rows = (
            (row.id, row.url, row.pool, row.kind, row.outcome, ", ".join(row.changes))
            for row in outcome.nodes
        )
        names = ("ID", "URL", "POOL", "KIND", "OUTCOME", "CHANGES")
        output.show(output.Listing(names, rows, below=("CHANGES", "URL"), spare=("KIND", "POOL")))
    for sentence in left:
        output.note(sentence)
    output.note(", ".join(f"{counts[word]} {word}" for word in OUTCOMES if counts[word]) or "no nodes in it")
    if counts["differs"]:
        output.note("existing nodes with other settings were not changed; use --update to change them")


# Reads the files that an imported file includes.


@dataclass(frozen=True, slots=True)
class LocalFiles:
    """Implements `includes.Files` on the local file system."""

    main: PurePath

    def identify(self, path: PurePath) -> str | None:
        return os.path.realpath(path) if os.path.isfile(path) else None

    def read(self, path: PurePath) -> str:
        try:
            # Make the path absolute, because `read_text` treats a bare `-` as standard input.
            return read_text(Path(path).absolute())
        except UnusableFile as error:
            raise error.of(str(path)) from error
