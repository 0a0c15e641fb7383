"""The limits of API keys and plans, each declared once. Pure.

The admin API's fields, the commands' options, the dashboard's form and the guard's values all derive from `Limits`. A
limit's type says what it does: a list allows only its items, a flag restricts if it is true, and a number is an amount.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Annotated, Any

from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field

from nodegate.base.net.origins import can_match, normal_origin
from nodegate.model.api_keys import KEY_PREFIX

RATE_LIMIT = "rate limit"
"""The label of the table row in which all rate limits are shown."""


def matching(pattern: str, expected: str) -> AfterValidator:
    """Return a validator for a regular expression. Its errors never quote the input, which may be a secret that was
    pasted into the wrong place."""
    valid = re.compile(pattern)

    def check(text: str) -> str:
        if KEY_PREFIX in text:
            raise ValueError(f"must not contain {KEY_PREFIX}, with which secrets begin")
        if valid.fullmatch(text) is None or not text.isprintable():
            raise ValueError(f"must be {expected}")
        return text

    return AfterValidator(check)


_Pool = Annotated[str, matching(r"[A-Za-z0-9_.-]{1,128}", "a pool's name")]
_Method = Annotated[
    str,
    matching(r"[A-Za-z0-9_][A-Za-z0-9_.:-]{0,63}\*?|\*", "a method's name, or its start and *, as in eth_*"),
]
_Origin = Annotated[
    str,
    matching(
        r"[A-Za-z*][A-Za-z0-9+.*-]{0,31}://[A-Za-z0-9_.:*\[\]-]{1,255}",
        "an origin without a path, such as https://app.example.com or https://*.example.com",
    ),
    BeforeValidator(normal_origin),
]
_Units = Annotated[int, Field(ge=1, le=2_000_000_000, strict=True)]
_Quota = Annotated[int, Field(ge=1, le=10**15, strict=True)]


@dataclass(frozen=True, slots=True, kw_only=True)
class Wording:
    """The labels and texts for one limit of an API key, in the dashboard and on the command line."""

    label: str
    """The label of the limit's input field in the dashboard."""
    option: str
    """The name of the limit's command-line option, without the leading dashes."""
    metavar: str | None = None
    help: str
    row: str = ""
    """The label of the table row that shows the limit for a key or plan. Quotas have none, because they are shown with
    their usage."""
    text: str = "{}"
    """The format string for the limit's value in its table row."""


class Limits(BaseModel):
    """The rate limits, quotas and permissions of an API key or a plan. Null and empty lists mean no restriction."""

    # Keep unknown fields: a newer nodegate release may have stored further limits, which editing must not drop.
    model_config = ConfigDict(frozen=True, extra="allow")

    per_10s: Annotated[
        _Units | None,
        Wording(
            label="Units per 10 s",
            option="per-10s",
            metavar="UNITS",
            help="Rate limit in compute units per 10 seconds (default: the policy's).",
            row=RATE_LIMIT,
            text="{:,} units per 10 s",
        ),
    ] = Field(None, description="rate limit in units per 10 s; null: the policy's budget")
    per_1m: Annotated[
        _Units | None,
        Wording(
            label="Units per minute",
            option="per-1m",
            metavar="UNITS",
            help="Rate limit in compute units per minute (default: the policy's).",
            row=RATE_LIMIT,
            text="{:,} units per minute",
        ),
    ] = Field(None, description="rate limit in units per minute; null: the policy's budget")
    address_per_10s: Annotated[
        _Units | None,
        Wording(
            label="Each address, per 10 s",
            option="address-per-10s",
            metavar="UNITS",
            help="Rate limit per 10 seconds for each address that uses a key.",
            row=RATE_LIMIT,
            text="{:,} units per 10 s and address",
        ),
    ] = Field(None, description="rate limit in units per 10 s for each address that uses the key")
    address_per_1m: Annotated[
        _Units | None,
        Wording(
            label="Each address, per minute",
            option="address-per-1m",
            metavar="UNITS",
            help="Rate limit per minute for each address that uses a key.",
            row=RATE_LIMIT,
            text="{:,} units per minute and address",
        ),
    ] = Field(None, description="rate limit in units per minute for each address that uses the key")
    calls_per_day: Annotated[
        _Quota | None,
        Wording(label="Calls per day", option="per-day", metavar="CALLS", help="Quota per day (UTC)."),
    ] = Field(None, description="quota per day, in UTC")
    calls_per_month: Annotated[
        _Quota | None,
        Wording(
            label="Calls per month", option="per-month", metavar="CALLS", help="Quota per calendar month."
        ),
    ] = Field(None, description="quota per calendar month, in UTC")
    units_per_day: Annotated[
        _Quota | None,
        Wording(
            label="Units per day",
            option="units-per-day",
            metavar="UNITS",
            help="Quota in compute units per day (UTC).",
        ),
    ] = Field(None, description="quota in compute units per day")
    units_per_month: Annotated[
        _Quota | None,
        Wording(
            label="Units per month",
            option="units-per-month",
            metavar="UNITS",
            help="Quota in compute units per calendar month.",
        ),
    ] = Field(None, description="quota in compute units per calendar month")
    pools: Annotated[
        tuple[_Pool, ...],
        Wording(
            label="Pools",
            option="pool",
            metavar="POOL",
            help="Allow only this pool. Repeatable.",
            row="pools",
        ),
    ] = Field((), max_length=200)
    methods: Annotated[
        tuple[_Method, ...],
        Wording(
            label="Methods, such as eth_*",
            option="method",
            metavar="METHOD",
            help="Allow only this method, or a pattern such as 'eth_*'. Repeatable.",
            row="methods",
        ),
    ] = Field((), max_length=200, description="a trailing * matches the rest")
    origins: Annotated[
        tuple[_Origin, ...],
        Wording(
            label="Origins",
            option="origin",
            metavar="ORIGIN",
            help="Allow only this browser origin, such as https://app.example.com. Repeatable.",
            row="origins",
        ),
    ] = Field((), max_length=50, description="for the Origin header; * is anything")
    quorum: Annotated[
        int,
        Wording(
            label="Nodes that must agree",
            option="quorum",
            help="Number of nodes that must agree on a read; 1 disables quorum reads.",
            row="quorum",
        ),
    ] = Field(1, ge=1, le=5, strict=True, description="nodes that must agree on a read")
    trusted_only: Annotated[
        bool,
        Wording(
            label="Trusted nodes only",
            option="trusted-only",
            help="Fail a call rather than send it to a third party's node.",
            row="nodes",
            text="trusted only",
        ),
    ] = Field(False, strict=True, description="no third party's node may serve its calls")

    def known(self) -> dict[str, Any]:
        """Return the settings that this nodegate release defines, by name, without any that a newer release has
        stored."""
        return {name: getattr(self, name) for name in type(self).model_fields}

    def unknown(self) -> dict[str, Any]:
        """The settings that a newer release has stored, by name. This release keeps them, but cannot enforce them."""
        return self.model_extra or {}


LIMITS = tuple(Limits.model_fields)
DEFAULTS = Limits().known()
"""The default of each limit, which restricts nothing."""
LISTS = tuple(name for name in LIMITS if isinstance(DEFAULTS[name], tuple))
FLAGS = tuple(name for name in LIMITS if isinstance(DEFAULTS[name], bool))
AMOUNTS = tuple(name for name in LIMITS if name not in LISTS + FLAGS)
WORDINGS = {
    name: next(each for each in field.metadata if isinstance(each, Wording))
    for name, field in Limits.model_fields.items()
}

LimitName = Annotated[str, matching("|".join(LIMITS), f"one of {', '.join(LIMITS)}")]


def usable_origins(origins: tuple[str, ...]) -> tuple[str, ...]:
    """Validate newly given origins. Stored ones are exempt, because a key must load even if one never matches."""
    if not all(map(can_match, origins)):
        raise ValueError(
            "must be origins of pages, such as https://app.example.com: no ws://, wss:// or default port"
        )
    return origins


def is_narrower(new: object, old: object) -> bool:
    """Whether the API key limits `new` restrict more than `old`: `new` sets a restricting flag that `old` lacks, or has
    an allowlist that excludes something which `old` allows. Rate limits and quotas are ignored. Both objects must have
    an attribute for each limit."""

    def excludes_more(before: tuple[str, ...], after: tuple[str, ...]) -> bool:
        return bool(after) and not (before and set(before) <= set(after))

    if any(getattr(new, name) and not getattr(old, name) for name in FLAGS):
        return True
    return any(excludes_more(getattr(old, name), getattr(new, name)) for name in LISTS)


def describe(limits: Limits, row: str) -> tuple[str, ...]:
    """Describe the limits that are set and belong to the table row `row`, with one phrase per value or list item."""
    phrases: list[str] = []
    for name, wording in WORDINGS.items():
        value = getattr(limits, name)
        if wording.row == row and value != DEFAULTS[name]:
            phrases += map(wording.text.format, value if name in LISTS else [value])
    return tuple(phrases)


def limit_facts(limits: Limits) -> dict[str, str | None]:
    """Describe an API key's or plan's limits for display in a table, by row label. Quotas are left out. The value is
    None for a row that need not be shown."""
    if_unset = {RATE_LIMIT: "the policy's budget"} | {WORDINGS[name].row: "all" for name in LISTS}
    rows = (wording.row for wording in WORDINGS.values() if wording.row)
    return {row: ", ".join(describe(limits, row)) or if_unset.get(row) for row in rows}
