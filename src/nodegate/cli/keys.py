"""`nodegate keys`: clients' API keys and their usage."""

from __future__ import annotations

from dataclasses import dataclass, fields
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any

import typer
from typer import Argument, Option

from nodegate.cli.common import output
from nodegate.cli.common.options import JsonOptions, parse_span, span_seconds
from nodegate.cli.key_usage import key_name, usage
from nodegate.common.errors import BadDocument
from nodegate.core.views import api_keys as views

keys = typer.Typer(
    no_args_is_help=True,
    help="Manage your clients' API keys, with their rate limits and quotas, and show their usage.",
)

NONE = "none"
"""The value that lifts a restriction."""

Name = Annotated[str, Argument(metavar="NAME", help="The key's name, as `nodegate keys list` shows it.")]


def _option(name: str, metavar: str, text: str) -> Any:
    return Option(
        name, metavar=metavar, help=text, rich_help_panel=f"Restrictions (the value `{NONE}` removes one)"
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingOptions:
    """The options for the fields of `KeySettings`."""

    note: Annotated[
        str | None, Option("--note", metavar="TEXT", help="Free text, such as the customer's name.")
    ] = None
    per_10s: Annotated[
        str | None,
        _option("--per-10s", "UNITS", "Rate limit in compute units per 10 seconds (default: the policy's)."),
    ] = None
    per_1m: Annotated[
        str | None,
        _option("--per-1m", "UNITS", "Rate limit in compute units per minute (default: the policy's)."),
    ] = None
    address_per_10s: Annotated[
        str | None,
        _option("--address-per-10s", "UNITS", "Rate limit per 10 seconds for each address that uses a key."),
    ] = None
    address_per_1m: Annotated[
        str | None,
        _option("--address-per-1m", "UNITS", "Rate limit per minute for each address that uses a key."),
    ] = None
    calls_per_day: Annotated[str | None, _option("--per-day", "CALLS", "Quota per day (UTC).")] = None
    calls_per_month: Annotated[str | None, _option("--per-month", "CALLS", "Quota per calendar month.")] = (
        None
    )
    units_per_day: Annotated[
        str | None, _option("--units-per-day", "UNITS", "Quota in compute units per day (UTC).")
    ] = None
    units_per_month: Annotated[
        str | None, _option("--units-per-month", "UNITS", "Quota in compute units per calendar month.")
    ] = None
    pools: Annotated[list[str] | None, _option("--pool", "POOL", "Allow only this pool. Repeatable.")] = None
    methods: Annotated[
        list[str] | None,
        _option("--method", "METHOD", "Allow only this method, or a pattern such as 'eth_*'. Repeatable."),
    ] = None
    origins: Annotated[
        list[str] | None,
        _option(
            "--origin",
            "ORIGIN",
            "Allow only this browser origin, such as https://app.example.com. Repeatable.",
        ),
    ] = None
    expires_at: Annotated[
        str | None,
        _option(
            "--expires",
            "WHEN",
            "Expiry: a duration such as 30d, or a time such as 2030-01-31 or 2030-01-31T12:00.",
        ),
    ] = None
    quorum: Annotated[
        int | None,
        Option("--quorum", help="Number of nodes that must agree on a read; 1 disables quorum reads."),
    ] = None

    def document(self) -> dict[str, Any]:
        """The given settings, as the admin API takes them. Raises BadDocument."""
        given = {each.name: getattr(self, each.name) for each in fields(self)}
        return {
            name: _setting(name, value) for name, value in given.items() if value is not None and value != []
        }


def _setting(name: str, value: Any) -> Any:
    if name in {"note", "quorum"}:
        return value
    if isinstance(value, list):
        return [] if value == [NONE] else [part.strip() for each in value for part in each.split(",")]
    if value == NONE:
        return None
    if name == "expires_at":
        return _expiry(value).isoformat()
    if not value.isdecimal() or len(value) > 18:
        option = "--" + name.removeprefix("calls_").replace("_", "-")
        raise BadDocument.at(option, f"{value!r} is not a whole number or `{NONE}`")
    return int(value)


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
    rows = (
        (
            row.name,
            row.status,
            _secret(row),
            views.of_quota(row.calls_today, row.calls_per_day),
            views.of_quota(row.calls_this_month, row.calls_per_month),
            _expires(row),
            row.note,
        )
        for row in document.keys
    )
    names = ("NAME", "STATE", "SECRET", "TODAY", "THIS MONTH", "EXPIRES", "NOTE")
    output.show(output.Listing(names, rows, right=names[3:5], below=("NOTE",), spare=("EXPIRES", "SECRET")))


def _secret(row: views.KeyRow) -> str:
    if row.source == "policy":
        return "in a policy"
    return f"…{row.ends_with}"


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
        "secret": _secret(row),
        "old secret works until": row.previous_expires_at,
        "created": row.created_at,
        "revoked": row.revoked_at,
        "expires": _expires(row) or "never",
        "calls today": views.of_quota(row.calls_today, row.calls_per_day),
        "calls this month": views.of_quota(row.calls_this_month, row.calls_per_month),
        "units today": views.of_quota(row.units_today, row.units_per_day),
        "units this month": views.of_quota(row.units_this_month, row.units_per_month),
        "rate limit": ", ".join(row.rate_limits) or "the policy's budget",
        "pools": ", ".join(row.pools) or "all",
        "methods": ", ".join(row.methods) or "all",
        "origins": ", ".join(row.origins) or "all",
        "quorum": row.quorum if row.quorum > 1 else None,
    }
    output.console().print(output.facts_table({label: value for label, value in facts.items() if value}))


@keys.command("set")
def change(*, name: Name, settings: SettingOptions, options: JsonOptions) -> None:
    """Change a key's settings; its secret stays the same."""
    if not (changes := settings.document()):
        raise BadDocument.at("nodegate keys set", "name a setting to change, such as --per-day 100000")
    options.report(options.call(views.KeyRow, "PATCH", *_path(name), document=changes), f"{name} is changed")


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
    options: JsonOptions,
) -> None:
    """Replace a key's secret, keeping its settings and usage."""
    rotation = {"grace_seconds": 0 if grace is None else parse_span(grace, "--grace")}
    _print_secret(options.call(views.IssuedKey, "POST", *_path(name), "rotate", document=rotation), options)


@keys.command("revoke")
def revoke(*, name: Name, options: JsonOptions) -> None:
    """Revoke a key, and close its WebSockets."""
    options.report(options.call(views.KeyRow, "DELETE", *_path(name)), f"{name} is revoked")


keys.command("usage")(usage)
