"""`nodegate plans`: sets of limits that API keys share."""

from __future__ import annotations

from typing import Annotated

import typer
from typer import Argument

from nodegate.base.text.formats import plural
from nodegate.cli.key_usage import key_name
from nodegate.cli.shared import output
from nodegate.cli.shared.key_limits import LimitOptions
from nodegate.cli.shared.options import JsonOptions
from nodegate.errors import BadDocument
from nodegate.keys.limits import RATE_LIMIT, describe, limit_facts
from nodegate.keys.views.keys import describe_quotas
from nodegate.keys.views.plans import KeyPlanRow, KeyPlansDocument

plans = typer.Typer(
    no_args_is_help=True,
    help="Manage plans: named sets of limits that API keys share. `nodegate keys add --plan` assigns one.",
)

Name = Annotated[
    str, Argument(metavar="NAME", help="The plan's name: letters, digits, underscores, dots and hyphens.")
]


@plans.command("add")
def add(*, name: Name, limits: LimitOptions, options: JsonOptions) -> None:
    """Create a plan. Each of its keys gets these limits for itself."""
    row = options.call(KeyPlanRow, "POST", "plans", document={"name": name, **limits.document()})
    options.report(row, f"{name} is added; `nodegate keys add KEY --plan {name}` issues a key with it")


@plans.command("list")
def list_plans(*, options: JsonOptions) -> None:
    """List all plans, with the number of their keys."""
    document = options.call(KeyPlansDocument, "GET", "plans")
    if options.printed(document):
        return
    if not document.plans:
        output.note("there are no plans; `nodegate plans add NAME` creates one")
        return
    columns: output.Columns[KeyPlanRow] = {
        "NAME": lambda row: row.name,
        "KEYS": lambda row: output.number(row.keys),
        "QUOTA": lambda row: ", ".join(describe_quotas(row)),
        "RATE LIMIT": lambda row: ", ".join(describe(row, RATE_LIMIT)),
        "NOTE": lambda row: row.note,
    }
    output.show(output.Listing.of(document.plans, columns, right=("KEYS",), below=("NOTE",)))


@plans.command("show")
def show(*, name: Name, options: JsonOptions) -> None:
    """Show one plan's limits."""
    row = options.call(KeyPlanRow, "GET", "plans", key_name(name))
    if options.printed(row):
        return
    facts = {
        "name": row.name,
        "note": row.note,
        "keys": output.number(row.keys),
        "quota": ", ".join(describe_quotas(row)) or "none",
        **limit_facts(row),
    }
    output.console().print(output.facts_table({label: value for label, value in facts.items() if value}))


@plans.command("set")
def change(*, name: Name, limits: LimitOptions, options: JsonOptions) -> None:
    """Change a plan's limits, for all its keys at once."""
    if not (changes := limits.document()):
        raise BadDocument.at("nodegate plans set", "name a limit to change, such as --per-day 100000")
    row = options.call(KeyPlanRow, "PATCH", "plans", key_name(name), document=changes)
    options.report(row, f"{name} is changed, for {plural(row.keys, 'key')}")


@plans.command("remove")
def remove(*, name: Name, options: JsonOptions) -> None:
    """Delete a plan that only revoked keys have, or none."""
    options.report(options.call(KeyPlanRow, "DELETE", "plans", key_name(name)), f"{name} is deleted")
