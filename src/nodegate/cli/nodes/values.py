"""Command-line values for nodes: kind options, headers, keys and provider limits."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Annotated, Any

from typer import Option

from nodegate.cli.shared.options import errors_at
from nodegate.errors import BadDocument
from nodegate.model import Ownership

KeyReference = Annotated[
    str | None,
    Option(
        "--key", metavar="SOURCE", help="Where the gateway reads the node's API key: file:PATH or env:NAME."
    ),
]
Header = Annotated[
    list[str] | None,
    Option(
        "--header",
        metavar="'NAME: VALUE'",
        help="Header to send with each request; {key} is replaced by the API key. Repeatable.",
    ),
]


def parse_options(pairs: list[str]) -> dict[str, str | int | float | bool]:
    """Parse `key=value` pairs; true, false and numbers are typed. Raises BadDocument if `=` is missing."""
    options: dict[str, str | int | float | bool] = {}
    for pair in pairs:
        key, equals, value = pair.partition("=")
        if not key or not equals:
            raise BadDocument.at("--option", f"write KEY=VALUE, not {pair!r}")
        options[key] = _scalar(value)
    return options


def parse_headers(pairs: list[str]) -> dict[str, str]:
    """Parse `NAME: VALUE` pairs. Raises BadDocument, without quoting the pair, if the colon is missing."""
    headers = {}
    for pair in pairs:
        name, colon, value = pair.partition(":")
        if not colon:
            raise BadDocument.at("--header", "write 'NAME: VALUE', such as 'Authorization: Bearer {key}'")
        headers[name.strip()] = value.strip()
    return headers


Label = Annotated[
    list[str] | None,
    Option(
        "--label", "-l", metavar="NAME=VALUE", help="Label, such as region=eu; NAME= removes it. Repeatable."
    ),
]


def label_pairs(pairs: list[str] | None) -> dict[str, str]:
    """Parse `--label` options. Raises BadDocument."""
    from nodegate.settings.labels import parse_labels

    with errors_at("--label"):
        return parse_labels(pairs or ())


def format_value(name: str, value: object) -> str:
    """Format the value of the node setting `name` for a message. Header values and a literal API key are hidden; a
    reference to a key's file or variable is shown."""
    from nodegate.settings.labels import format_labels
    from nodegate.settings.nodes import is_reference

    if name == "labels" and isinstance(value, dict):
        return format_labels(value)
    if name == "headers" and isinstance(value, dict):
        return ", ".join(value)
    if name == "key" and not is_reference(str(value)):
        return "as given"
    return str(value)


def _scalar(text: str) -> str | int | float | bool:
    if text in {"true", "false"}:
        return text == "true"
    if text.isascii() and text.removeprefix("-").isdigit() and str(int(text[:20])) == text:
        return int(text)
    return text


OwnershipOption = Annotated[
    Ownership | None,
    Option(
        "--ownership",
        help="Whose node it is. Unless stated, that is unknown for a node with a key or a password.",
    ),
]

_PANEL = "Provider limits and price"


def _number(text: str) -> Any:
    return Option(min=0, help=f"{text}; 0 means unlimited.", rich_help_panel=_PANEL)


@dataclass(frozen=True, slots=True, kw_only=True)
class ProviderOptions:
    """Provider limits and price; the fields are named as in the node's record."""

    requests_per_second: Annotated[int | None, _number("Rate limit in calls per second")] = None
    requests_per_day: Annotated[int | None, _number("Quota in calls per UTC day")] = None
    requests_per_month: Annotated[int | None, _number("Quota in calls per UTC month")] = None
    methods: Annotated[
        str | None,
        Option(
            help="Methods that the provider supports, such as 'eth_*,net_version'; empty means all.",
            rich_help_panel=_PANEL,
        ),
    ] = None
    max_block_range: Annotated[int | None, _number("Maximum block range of eth_getLogs")] = None
    max_batch: Annotated[int | None, _number("Maximum calls per batch")] = None
    price: Annotated[
        str | None, Option(help="Price of 1,000,000 calls; 0 means free.", rich_help_panel=_PANEL)
    ] = None
    currency: Annotated[
        str | None, Option(help="Currency of the price, such as EUR.", rich_help_panel=_PANEL)
    ] = None

    def given(self) -> dict[str, Any]:
        return {name: value for name, value in asdict(self).items() if value is not None}


def merge_provider(known: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any] | None:
    """Merge `given` into a record's `provider` table; None if the result is empty."""
    from nodegate.settings.nodes import provider_value

    merged = {**known, **{name: provider_value(name, value) for name, value in given.items()}}
    return {name: value for name, value in merged.items() if value} or None
