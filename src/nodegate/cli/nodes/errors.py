"""`nodegate nodes errors`: lists the node errors that match no entry in the policy's error table."""

from __future__ import annotations

from typing import Annotated

from typer import Argument

from nodegate.cli.shared import options, output
from nodegate.cli.shared.options import JsonOptions
from nodegate.cli.shared.output import Columns, Listing


def node_errors(
    *,
    node_ids: Annotated[
        list[str] | None,
        Argument(metavar="ID", help="Only the errors of these nodes.", autocompletion=options.node_ids),
    ] = None,
    options: JsonOptions,
) -> None:
    """Show the nodes' errors that have no entry in the policy's error table.

    Message and data are patterns, which you can copy into an entry. The counts start with the daemon.
    """
    from nodegate.views.calls import UnmatchedErrorRow, UnmatchedErrorsDocument

    document = options.call(UnmatchedErrorsDocument, "GET", "unmatched-errors")
    chosen = tuple(row for row in document.errors if not node_ids or row.node in node_ids)
    if options.printed(UnmatchedErrorsDocument(errors=chosen)):
        return
    if not chosen:
        output.note("no unmatched errors")
        return
    columns: Columns[UnmatchedErrorRow] = {
        "NODE": lambda row: row.node,
        "COUNT": lambda row: f"{row.count:,}",
        "LAST": lambda row: row.last_at,
        "CODE": lambda row: row.code,
        "MESSAGE": lambda row: row.message,
        "DATA": lambda row: row.data,
    }
    output.show(Listing.of(chosen, columns, right=("COUNT", "CODE"), below=("MESSAGE", "DATA")))
