"""`nodegate registrations`: nodes that owners register; approve, reject, ban."""

from __future__ import annotations

from typing import Annotated

import typer
from typer import Argument, Option

from nodegate.cli.shared import output
from nodegate.cli.shared.options import JsonOptions
from nodegate.views import registrations as views

registrations = typer.Typer(
    no_args_is_help=True, help="Manage the nodes that their owners submit on the registration page."
)

Id = Annotated[
    str, Argument(metavar="ID", help="ID of the registration, as shown by `nodegate registrations list`.")
]
Subject = Annotated[
    str,
    Argument(
        metavar="ADDRESS",
        help="Email address, @domain, IP address, network, or the owner that `nodes show` names.",
    ),
]
Reason = Annotated[str, Option("--reason", metavar="TEXT", help="Reason, which is emailed to the owner.")]


@registrations.command("list")
def show(
    *,
    only: Annotated[
        str | None,
        Option(
            metavar="STATE",
            help="Only registrations in this state: unconfirmed, waiting, approved, active, left, removed, rejected or banned.",
        ),
    ] = None,
    options: JsonOptions,
) -> None:
    """List all registrations, and emails that could not be sent."""
    document = options.call(views.RegistrationsDocument, "GET", "registrations", state=only or None)
    if options.printed(document):
        return
    columns: output.Columns[views.RegistrationRow] = {
        "ID": lambda row: row.id,
        "STATE": lambda row: f"{row.state}, paused" if row.paused else row.state,
        "OWNER": lambda row: row.email,
        "NODE": lambda row: row.node,
        "URL": lambda row: row.url,
        "ADDRESS": lambda row: row.address,
        "WEIGHT": lambda row: row.weight,
        "SINCE": lambda row: row.ended_at or row.confirmed_at or row.created_at,
    }
    if rows := document.registrations:
        spare = ("WEIGHT", "ADDRESS", "SINCE")
        output.show(output.Listing.of(rows, columns, right=("WEIGHT",), below=("URL", "OWNER"), spare=spare))
    elif only is None:
        output.note("there are no registrations")
    else:
        output.note(f"no registration is {only}")
    mails = document.mails
    if mails.waiting:
        why = ""
        if mails.error:
            why = f": {mails.error}"
        output.note(f"{mails.waiting} mails wait to be sent{why}")
    for sentence in mails.given_up:
        output.note(f"given up: {sentence}")


@registrations.command("approve")
def approve(*, registration: Id, options: JsonOptions) -> None:
    """Approve a waiting node, so that it joins its pool."""
    row = options.call(views.RegistrationRow, "POST", "registrations", registration, "approve")
    later = "is approved, and joins as soon as the registry can be written"
    if row.node is None:
        options.report(row, f"{row.url} {later}")
    else:
        options.report(row, f"{row.url} joins as {row.node}")


@registrations.command("reject")
def reject(*, registration: Id, reason: Reason = "", options: JsonOptions) -> None:
    """Reject a waiting node or remove an active one, and notify its owner."""
    given = {"reason": reason}
    row = options.call(views.RegistrationRow, "POST", "registrations", registration, "reject", document=given)
    options.report(row, f"{row.url} is rejected")


@registrations.command("bans")
def bans(*, options: JsonOptions) -> None:
    """Show the owners and addresses that are banned from registering."""
    document = options.call(views.RegistrationBansDocument, "GET", "registrations", "bans")
    if options.printed(document):
        return
    if document.bans:
        rows = ((row.subject, row.at, row.reason) for row in document.bans)
        output.show(output.Listing(("BANNED", "SINCE", "REASON"), rows, below=("REASON",)))
    else:
        output.note("nobody is banned")


@registrations.command("ban")
def ban(*, subject: Subject, reason: Reason = "", options: JsonOptions) -> None:
    """Ban an owner or an address from registering.

    Their existing registrations end, and new ones are ignored.
    """
    given = {"subject": subject, "reason": reason}
    done = options.call(views.RegistrationsEnded, "POST", "registrations", "bans", document=given)
    subjects = " and ".join(each.subject for each in (done.ban, *done.further_bans))
    text = f"{subjects} {'are' if done.further_bans else 'is'} banned; {len(done.ended)} registrations ended"
    if done.ban.at is None and not done.ended:
        text = f"{subjects} has no e-mail or IP address to ban"
    if done.drained:
        text += f"; drained, because they have no registration: {', '.join(done.drained)}"
    options.report(done, text)


@registrations.command("unban")
def unban(*, subject: Subject, options: JsonOptions) -> None:
    """Lift a ban on registrations."""
    row = options.call(views.RegistrationBanRow, "DELETE", "registrations", "bans", subject)
    options.report(row, f"{row.subject} may register again")
