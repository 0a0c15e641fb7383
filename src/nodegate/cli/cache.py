"""`nodegate cache`: shows and purges the response cache."""

from __future__ import annotations

from typing import Annotated

import typer
from typer import Option

from nodegate.cli.common import output
from nodegate.cli.common.options import JsonOptions
from nodegate.core.views.policy import CacheDocument, CachePurged

cache = typer.Typer(invoke_without_command=True)


@cache.callback()
def show(*, context: typer.Context, options: JsonOptions) -> None:
    """Show cache hits and current cache entries, by method."""
    if context.invoked_subcommand is not None:
        return

    document = options.call(CacheDocument, "GET", "cache")
    if options.printed(document):
        return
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


@cache.command("purge")
def purge(
    *,
    method: Annotated[str | None, Option(help="Only entries for this method.")] = None,
    address: Annotated[
        str | None, Option(help="Only entries for calls with this address, hash or string.")
    ] = None,
    everything: Annotated[bool, Option("--all", help="All entries.")] = False,
    options: JsonOptions,
) -> None:
    """Delete cache entries, so that the next calls go to a node."""
    if everything == (method is not None or address is not None):
        raise typer.BadParameter("name a method, an address, or both; or --all")
    done = options.call(CachePurged, "DELETE", "cache", method=method, address=address)
    options.report(done, f"{done.purged:,} cache entries purged")
