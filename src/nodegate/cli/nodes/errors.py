"""`nodegate nodes errors`: lists the node errors that match no entry in the policy's error table."""

from __future__ import annotations

from typing import Annotated

from typer import Argument

from nodegate.cli.shared import options, output
from nodegate.cli.shared.options import JsonOptions
from nodegate.cli.shared.output import Listing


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
    from nodegate.views.calls import UnmatchedErrorsDocument

    document = options.call(UnmatchedErrorsDocument, "GET", "unmatched-errors")
    chosen = tuple(row for row in document.errors if not node_ids or row.node in node_ids)
    if options.printed(UnmatchedErrorsDocument(errors=chosen)):
        return
    if not chosen:
        output.note("no unmatched errors")
        return
    rows = (
        (
            row.node,
            f"{row.count:,}",
            row.last_at,
            "" if row.code is None else str(row.code),
            row.message,
            row.data,
        )
        for row in chosen
    )
    columns = ("NODE", "COUNT", "LAST", "CODE", "MESSAGE", "DATA")
    output.show(Listing(columns, rows, right=("COUNT", "CODE"), below=("MESSAGE", "DATA")))
