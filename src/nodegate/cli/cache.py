"""`nodegate cache`: shows and purges the head cache and the persistent cache."""

from __future__ import annotations

from typing import Annotated

import typer
from typer import Option

from nodegate.cli.shared import output
from nodegate.cli.shared.options import JsonOptions
from nodegate.views.cache import CacheDocument, CachePurged, format_size

cache = typer.Typer(invoke_without_command=True)


@cache.callback()
def show(*, context: typer.Context, options: JsonOptions) -> None:
    """Show the response caches: hit rate, size, and the calls and money saved, by pool and method."""
    if context.invoked_subcommand is not None:
        return

    document = options.call(CacheDocument, "GET", "cache")
    if options.printed(document):
        return
    if document.pools:
        figures = ("HIT RATE", "CALLS SAVED", "MONEY SAVED", "ENTRIES", "SIZE")
        pools = (
            (
                row.pool,
                row.cache,
                row.hit_rate or None,
                f"{row.hits:,}",
                row.money or None,
                f"{row.entries:,}",
                format_size(row.bytes),
            )
            for row in document.pools
        )
        output.show(output.Listing(("POOL", "CACHE", *figures), pools, right=figures, spare=("ENTRIES",)))
        output.console().print()
    if document.methods:
        numbers = ("CALLS", "FROM THE CACHE", "STORED", "BYTES")
        rows = (
            (row.kind, row.method, *map(output.number, (row.requests, row.hits, row.answers, row.bytes)))
            for row in document.methods
        )
        output.show(
            output.Listing(("KIND", "METHOD", *numbers), rows, right=numbers, spare=("KIND", "BYTES"))
        )
    output.note("" if document.methods else "no cache hits")
    output.note(f"persistent cache: {document.persistent_text}")


@cache.command("purge")
def purge(
    *,
    method: Annotated[str | None, Option(help="Only entries for this method.")] = None,
    address: Annotated[
        str | None,
        Option(
            metavar="TEXT", help="Only entries for calls that contain this address, hash or other string."
        ),
    ] = None,
    node: Annotated[
        str | None,
        Option(
            metavar="ID",
            help="Only entries that this node supplied or confirmed. The head cache drops those of other nodes too.",
        ),
    ] = None,
    everything: Annotated[bool, Option("--all", help="Delete all entries.")] = False,
    options: JsonOptions,
) -> None:
    """Delete entries from both caches, so that the next calls go to a node."""
    if everything == (method is not None or address is not None or node is not None):
        raise typer.BadParameter("give --method, --address or --node; or else --all")
    done = options.call(CachePurged, "DELETE", "cache", method=method, address=address, node=node)
    options.report(done, f"{done.purged:,} cache entries purged")
