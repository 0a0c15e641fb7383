"""`nodegate keys`: clients' API keys and their usage."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any

import typer
from typer import Argument, Option

from nodegate.cli.key_usage import key_name, usage
from nodegate.cli.shared import output
from nodegate.cli.shared.key_limits import (
    NONE,
    LimitOptions,
    comma_separated,
    restriction,
)
from nodegate.cli.shared.options import JsonOptions, parse_span, span_seconds
from nodegate.errors import BadDocument, Unavailable
from nodegate.keys.limits import LIMITS, WORDINGS, limit_facts
from nodegate.keys.views import keys as views
from nodegate.model.api_keys import POOL_KEY_PREFIX
from nodegate.views.cluster import UNCONFIRMED

keys = typer.Typer(
    no_args_is_help=True,
    help="Manage your clients' API keys, with their rate limits and quotas, and show their usage.",
)


Name = Annotated[str, Argument(metavar="NAME", help="The key's name, as `nodegate keys list` shows it.")]


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingOptions(LimitOptions):
    """The command-line options that configure an API key: its limits, plan and expiry."""

    plan: Annotated[
        str | None,
        Option(
            "--plan",
            metavar="PLAN",
            help=f"Take the limits from this plan, except those that are given. With `{NONE}`, the key leaves its plan and keeps its limits.",
        ),
    ] = None
    expires_at: Annotated[
        str | None,
        restriction(
            "--expires",
            "WHEN",
            "Expiry: a duration such as 30d, or a time such as 2030-01-31 or 2030-01-31T12:00.",
        ),
    ] = None

    def document(self) -> dict[str, Any]:
        """The options that the user has given, as a JSON body for the admin API. Raises BadDocument for an invalid
        value."""
        document = LimitOptions.document(self)
        if self.plan is not None:
            document["plan"] = None if self.plan == NONE else self.plan
        if self.expires_at is not None:
            document["expires_at"] = None if self.expires_at == NONE else _expiry(self.expires_at).isoformat()
        return document


def _inherited(names: list[str]) -> list[str]:
    """Translate the values of --inherit, such as `per-month` or `all`, into the field names of an API key's limits.
    Raises BadDocument for an unknown value."""
    if names == ["all"]:
        return list(LIMITS)
    limits = {WORDINGS[limit].option: limit for limit in LIMITS}
    for name in names:
        if name not in limits:
            raise BadDocument.at("--inherit", f"{name!r} is not `all` or one of {', '.join(limits)}")
    return [limits[name] for name in names]


def _expiry(text: str) -> datetime:
    try:
        if seconds := span_seconds(text):
            return datetime.now(UTC) + timedelta(seconds=seconds)
        moment = datetime.fromisoformat(text)
    except (ValueError, OverflowError):
        raise BadDocument.at(
            "--expires", f"{text!r} is not a time: write 30d, 2030-01-31 or `{NONE}`"
        ) from None
    return moment if moment.tzinfo else moment.replace(tzinfo=UTC)


def _path(name: str) -> tuple[str, str]:
    return "keys", key_name(name)


def _print_secret(issued: views.IssuedKey, options: JsonOptions) -> None:
    if not options.printed(issued):
        output.note(
            f"The secret of {issued.key.name}, shown only now. Clients append it to the gateway's URL: …/SECRET"
        )
        print(issued.secret)


@keys.command("add")
def add(
    *,
    name: Annotated[
        str,
        Argument(
            metavar="NAME",
            help="Name for logs and usage reports: letters, digits, underscores, dots and hyphens.",
        ),
    ],
    settings: SettingOptions,
    options: JsonOptions,
) -> None:
    """Create a key, and print its secret once."""
    _print_secret(
        options.call(views.IssuedKey, "POST", "keys", document={"name": name, **settings.document()}), options
    )


@keys.command("list")
def list_keys(*, options: JsonOptions) -> None:
    """List all keys, with their calls today and this month."""
    document = options.call(views.KeysDocument, "GET", "keys")
    if options.printed(document):
        return
    if not document.keys:
        output.note("there are no API keys; `nodegate keys add NAME` creates one")
        return
    columns: output.Columns[views.KeyRow] = {
        "NAME": lambda row: row.name,
        "STATE": lambda row: row.status,
        "PLAN": lambda row: row.plan,
        "SECRET": _secret,
        "TODAY": lambda row: views.of_quota(row.calls_today, row.calls_per_day),
        "THIS MONTH": lambda row: views.of_quota(row.calls_this_month, row.calls_per_month),
        "EXPIRES": _expires,
        "NOTE": lambda row: row.note,
    }
    layout = {"right": ("TODAY", "THIS MONTH"), "below": ("NOTE",), "spare": ("EXPIRES", "SECRET", "PLAN")}
    output.show(output.Listing.of(document.keys, columns, **layout))


def _secret(row: views.KeyRow) -> str:
    if row.source == "policy":
        return "in a policy"
    return f"…{row.ends_with}"


def _overrides(row: views.KeyRow) -> str:
    # Fall back to the field name for an unknown limit, which a daemon of a newer release may report.
    return ", ".join(WORDINGS[name].option if name in WORDINGS else name for name in row.overrides)


def _expires(row: views.KeyRow) -> str | None:
    if not row.expires_at:
        return None
    return f"{row.expires_at:%Y-%m-%d %H:%M} UTC"


@keys.command("show")
def show(*, name: Name, options: JsonOptions) -> None:
    """Show one key's settings and usage."""
    row = options.call(views.KeyRow, "GET", *_path(name))
    if options.printed(row):
        return
    facts = {
        "name": row.name,
        "state": row.status,
        "note": row.note,
        "plan": row.plan,
        "overrides": _overrides(row),
        "secret": _secret(row),
        "old secret works until": row.previous_expires_at,
        "created": row.created_at,
        "revoked": row.revoked_at,
        "expires": _expires(row) or "never",
        "calls today": views.of_quota(row.calls_today, row.calls_per_day),
        "calls this month": views.of_quota(row.calls_this_month, row.calls_per_month),
        "units today": views.of_quota(row.units_today, row.units_per_day),
        "units this month": views.of_quota(row.units_this_month, row.units_per_month),
        **limit_facts(row),
    }
    output.console().print(output.facts_table({label: value for label, value in facts.items() if value}))


@keys.command("set")
def change(
    *,
    name: Name,
    settings: SettingOptions,
    inherit: Annotated[
        list[str] | None,
        Option(
            metavar="LIMIT",
            help="Take this limit from the plan again: an option's name such as per-month, or `all`. Repeatable.",
        ),
    ] = None,
    options: JsonOptions,
) -> None:
    """Change a key's settings; its secret stays the same."""
    changes = settings.document()
    if inherit:
        changes["inherit"] = _inherited(comma_separated(inherit))
    if not changes:
        raise BadDocument.at("nodegate keys set", "name a setting to change, such as --per-day 100000")
    row = options.call(views.KeyRow, "PATCH", *_path(name), document=changes)
    text = f"{name} is changed"
    if row.overrides:
        text += f"; it overrides {_overrides(row)} of the plan {row.plan} (see --inherit)"
    options.report(row, text)


@keys.command("rotate")
def rotate(
    *,
    name: Name,
    grace: Annotated[
        str | None,
        Option(
            "--grace", metavar="DURATION", help="Keep accepting the old secret for this long, such as 24h."
        ),
    ] = None,
    yes: Annotated[
        bool,
        Option("--yes", "-y", help="Rotate a joined pool's key even if the pool cannot take the new secret."),
    ] = False,
    options: JsonOptions,
) -> None:
    """Replace a key's secret, keeping its settings and usage.

    A pool that you have joined gets the new secret of its key, and your node keeps serving there.
    """
    seconds = 0 if grace is None else parse_span(grace, "--grace")
    if name.startswith(POOL_KEY_PREFIX):
        from nodegate.cli.join.rotation import rotate_pool_key

        daemon = options.client()
        for membership in daemon.status().memberships:
            if membership.key == name:
                _print_secret(rotate_pool_key(daemon, membership, seconds, yes=yes), options)
                return
    rotation = {"grace_seconds": seconds}
    _print_secret(options.call(views.IssuedKey, "POST", *_path(name), "rotate", document=rotation), options)


@keys.command("revoke")
def revoke(*, name: Name, options: JsonOptions) -> None:
    """Revoke a key, and close its WebSockets. Fails unless every gateway confirms that."""
    daemon = options.client()
    row = daemon.call(views.KeyRow, "DELETE", *_path(name))
    if UNCONFIRMED in daemon.last_warning:
        raise Unavailable(
            f"the revocation is stored, but {name} may still work there. Repeat this once that gateway runs, or "
            "after `cluster.forget_after`"
        )
    options.report(row, f"{name} is revoked")


keys.command("usage")(usage)
