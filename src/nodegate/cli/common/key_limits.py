"""The options and output that `nodegate keys` and `nodegate plans` share."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Annotated, Any

from typer import Option

from nodegate.common.errors import BadDocument
from nodegate.core.api_keys import Limits
from nodegate.core.views.api_keys import describe_rate_limits

NONE = "none"
"""The value that lifts a restriction."""

_LISTS = ("pools", "methods", "origins")


def restriction(name: str, metavar: str, text: str) -> Any:
    return Option(
        name, metavar=metavar, help=text, rich_help_panel=f"Restrictions (the value `{NONE}` removes one)"
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitOptions:
    """The options for the fields of `PlanSettings`."""

    note: Annotated[
        str | None,
        Option(
            "--note",
            metavar="TEXT",
            help="Free text for operators, such as a customer's name. Clients never see it.",
        ),
    ] = None
    per_10s: Annotated[
        str | None,
        restriction(
            "--per-10s", "UNITS", "Rate limit in compute units per 10 seconds (default: the policy's)."
        ),
    ] = None
    per_1m: Annotated[
        str | None,
        restriction("--per-1m", "UNITS", "Rate limit in compute units per minute (default: the policy's)."),
    ] = None
    address_per_10s: Annotated[
        str | None,
        restriction(
            "--address-per-10s", "UNITS", "Rate limit per 10 seconds for each address that uses a key."
        ),
    ] = None
    address_per_1m: Annotated[
        str | None,
        restriction("--address-per-1m", "UNITS", "Rate limit per minute for each address that uses a key."),
    ] = None
    calls_per_day: Annotated[str | None, restriction("--per-day", "CALLS", "Quota per day (UTC).")] = None
    calls_per_month: Annotated[
        str | None, restriction("--per-month", "CALLS", "Quota per calendar month.")
    ] = None
    units_per_day: Annotated[
        str | None, restriction("--units-per-day", "UNITS", "Quota in compute units per day (UTC).")
    ] = None
    units_per_month: Annotated[
        str | None, restriction("--units-per-month", "UNITS", "Quota in compute units per calendar month.")
    ] = None
    pools: Annotated[list[str] | None, restriction("--pool", "POOL", "Allow only this pool. Repeatable.")] = (
        None
    )
    methods: Annotated[
        list[str] | None,
        restriction(
            "--method", "METHOD", "Allow only this method, or a pattern such as 'eth_*'. Repeatable."
        ),
    ] = None
    origins: Annotated[
        list[str] | None,
        restriction(
            "--origin",
            "ORIGIN",
            "Allow only this browser origin, such as https://app.example.com. Repeatable.",
        ),
    ] = None
    quorum: Annotated[
        int | None,
        Option("--quorum", help="Number of nodes that must agree on a read; 1 disables quorum reads."),
    ] = None
    trusted_only: Annotated[
        bool | None,
        Option(
            "--trusted-only/--no-trusted-only",
            help="Fail a call rather than send it to a third party's node.",
        ),
    ] = None

    def document(self) -> dict[str, Any]:
        """The given limits and note, as the admin API takes them. Raises BadDocument."""
        given = {each.name: getattr(self, each.name) for each in fields(LimitOptions)}
        return {name: _setting(name, value) for name, value in given.items() if value not in (None, [])}


def _setting(name: str, value: Any) -> Any:
    if name in {"note", "quorum", "trusted_only"}:
        return value
    if name in _LISTS:
        return [] if value == [NONE] else comma_separated(value)
    if value == NONE:
        return None
    if not value.isdecimal() or len(value) > 18:
        raise BadDocument.at(f"--{option_name(name)}", f"{value!r} is not a whole number or `{NONE}`")
    return int(value)


def comma_separated(values: list[str]) -> list[str]:
    return [part.strip() for each in values for part in each.split(",")]


def option_name(limit: str) -> str:
    """The option for a field of `Limits`, without its dashes."""
    if limit in _LISTS:
        return limit.removesuffix("s")
    return limit.removeprefix("calls_").replace("_", "-")


def limit_facts(limits: Limits) -> dict[str, object]:
    """The limits other than quotas, by label."""
    return {
        "rate limit": ", ".join(describe_rate_limits(limits)) or "the policy's budget",
        "pools": ", ".join(limits.pools) or "all",
        "methods": ", ".join(limits.methods) or "all",
        "origins": ", ".join(limits.origins) or "all",
        "quorum": limits.quorum if limits.quorum > 1 else None,
        "nodes": "trusted only" if limits.trusted_only else None,
    }
