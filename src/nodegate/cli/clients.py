"""`nodegate clients`: clients by usage; ban and unban."""

from __future__ import annotations

from typing import Annotated, Literal

import typer
from typer import Argument, Option

from nodegate.cli.shared import output
from nodegate.cli.shared.options import JsonOptions, parse_span
from nodegate.cli.shared.output import Columns, Listing, number
from nodegate.views.policy import BanRow, BansLifted, ClientRow, ClientsDocument

clients = typer.Typer(invoke_without_command=True)

Address = Annotated[
    str, Argument(help="IP address of the client. IPv6 clients are identified by their /64 network.")
]


@clients.callback()
def show(
    *,
    context: typer.Context,
    top: Annotated[int, Option("--top", "-n", min=1, max=10_000, help="Number of clients to show.")] = 20,
    by: Annotated[
        Literal["cost", "requests", "refusals", "open"],
        Option(
            help="Sort by cost per minute, requests per 10 s, refusals per minute, or open WebSockets and subscriptions."
        ),
    ] = "cost",
    options: JsonOptions,
) -> None:
    """Show the clients with the highest request cost, their open connections, and all bans."""
    if context.invoked_subcommand is not None:
        return

    document = options.call(ClientsDocument, "GET", "clients", top=top, by=by)
    if options.printed(document):
        return
    if document.clients:
        output.show(_clients(document))
    hidden = document.seen - len(document.clients)
    if document.bans:
        print()
        output.show(
            Listing(("BANNED", "UNTIL", "BY"), ((row.client, row.until, row.by) for row in document.bans))
        )
    output.note(f"and {hidden} more" if hidden else "" if document.clients else "no client requests yet")


@clients.command("ban")
def ban(
    *,
    address: Address,
    span: Annotated[
        str, Option("--for", metavar="DURATION", help="Length of the ban, such as 90s, 10m, 2h or 1d.")
    ] = "10m",
    reason: Annotated[str | None, Option(metavar="TEXT", help="Reason, for the audit log.")] = None,
    options: JsonOptions,
) -> None:
    """Ban a client temporarily: all its requests are refused."""
    payload = {"client": address, "seconds": parse_span(span), "reason": reason}
    row = options.call(BanRow, "POST", "bans", document=payload)
    options.report(row, f"{row.client} is banned until {row.until}")


@clients.command("unban")
def unban(
    *,
    address: Annotated[
        str | None, Argument(help="IP address of the client, or key:NAME as `clients` lists it.")
    ] = None,
    everybody: Annotated[bool, Option("--all", help="Lift all bans.")] = False,
    options: JsonOptions,
) -> None:
    """Lift a client's ban."""
    if (address is None) != everybody:
        raise typer.BadParameter("name one address, or --all")
    lifted = options.call(BansLifted, "DELETE", "bans", *([] if address is None else [address])).lifted
    options.report(
        {"lifted": list(lifted)}, f"unbanned: {', '.join(lifted)}" if lifted else "nobody was banned"
    )


def _clients(document: ClientsDocument) -> Listing:
    numbers: Columns[ClientRow] = {
        "COST 1 MIN": lambda row: number(row.cost_1m),
        "COST 10 S": lambda row: number(row.cost_10s),
        "REQUESTS": lambda row: number(row.requests),
        "IN 10 S": lambda row: number(row.rate_10s),
        "AT ONCE": lambda row: number(row.concurrent),
        "REFUSED 1 MIN": lambda row: number(row.refused),
    }
    columns: Columns[ClientRow] = {"CLIENT": lambda row: row.client, "KIND": lambda row: row.kind, **numbers}
    columns["BANNED UNTIL"] = lambda row: row.banned_until
    if document.open is not None and document.open.total > 0:
        columns["OPEN"] = lambda row: None if row.open is None else row.open.text
    spare = ("IN 10 S", "KIND", "COST 10 S", "AT ONCE", "REQUESTS")
    return Listing.of(document.clients, columns, right=tuple(numbers), below=("OPEN",), spare=spare)
