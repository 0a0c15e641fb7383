"""List entries, and the mapping from other tools' field names to a node's fields."""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from pydantic import ValidationError

from nodegate.base.chains import has_trait
from nodegate.base.net.addresses import bracketed
from nodegate.base.text.redaction import shown_url
from nodegate.base.text.spelling import TRUE_WORDS, folded, resembles, says_no, says_third_party
from nodegate.errors import Fault
from nodegate.model import OWNER_LABEL, Intent, Ownership
from nodegate.model.inventory import WEBSOCKET_URL
from nodegate.nodes.records.node import NodeDocument
from nodegate.settings.checks import NAME
from nodegate.settings.labels import MAX_VALUE_CHARS, parse_labels, pop_labels
from nodegate.settings.nodes import KEY, ProviderSettings, provider_value
from nodegate.settings.ownership import IN_DOUBT, affirms, suggests_third_party

BACKUP_TIER = 2
"""The tier for servers marked as a backup or fallback."""

NOT_HTTP = "they are not complete http or https URLs"
"""The default reason that is shown for list entries that cannot become nodes."""

_APIS = ("uri", "node", "node_url", "endpoint", "api", "api_url", "rpc", "rpc_url", "service")
_ALIASES: Mapping[str, Sequence[str]] = {
    "url": (*_APIS, "address", "host"),
    "id": ("name", "node_name"),
    "kind": ("type", "software"),
    "pool": ("group", "backend"),
    "maxconn": ("max_conns", "max_connections"),
}
"""The names that other tools' node lists use for each of nodegate's fields. Such a name may also mean something else,
so it counts only if its value suits the field."""

_WEBSOCKETS = (WEBSOCKET_URL, "ws_url", "websocket", "ws", "wss")
_HOSTS = ("host", "hostname", "address", "ip", "ip_address", "domain", "fqdn", "server")
_HOST_PORT = re.compile(r"(?:\[[0-9A-Fa-f:]+\]|[A-Za-z0-9_.-]+):([0-9]{1,5})(?:/\S*)?")


def fields_of(
    entry: Mapping[str, object] | str, kinds: Container[str] = (), default_kind: str | None = None
) -> tuple[dict[str, object], tuple[str, ...]]:
    """Translate one entry of a node list to the fields of `NodeDocument`, without validating them. Also return the
    entry's field names that have no equivalent. `kinds` are the known kinds of node."""
    if isinstance(entry, str):
        return {"url": url_of(entry.strip())}, ()
    labels = {normalise_name(name): str(name) for name in entry}
    values = ((normalise_name(name), _value(normalise_name(name), value)) for name, value in entry.items())
    given = {name: value for name, value in values if value not in (None, "")}
    if "reasons" in given:
        _from_status_row(given)
    fields: dict[str, object] = {"labels": found} if (found := _labels(given)) else {}
    for field in _fields_for(given):
        names = (field, *_ALIASES.get(field, ()))
        name = next((name for name in names if _fits(field, name, given.get(name), kinds)), None)
        if name is not None:
            fields[field] = given.pop(name)
        elif field == "url":
            fields |= _by_host(given)
    if has_trait(str(fields.get("kind", default_kind)), WEBSOCKET_URL) and "options" not in fields:
        fields |= _websocket_option(given)
    if provider := _provider(given):
        fields["provider"] = provider
    secure = any(_is_true(given.pop(name, "")) for name in ("ssl", "tls", "scheme", "protocol"))
    if isinstance(url := fields.get("url"), str):
        fields["url"] = url_of(url, secure=secure)
    disabled = given.pop("disabled", False)
    enabled = given.pop("enabled", True)
    if disabled is True or enabled is False:
        fields["intent"] = Intent.DRAIN.value
    return fields, tuple(labels[name] for name, value in given.items() if value != "")


def _from_status_row(given: dict[str, object]) -> None:
    """Adapt `given`, a row of `nodegate nodes list --json`, for import, in place. The row's `address` is only the IP
    address that was seen last, so it is replaced by the configured `pinned_address`."""
    given["address"] = given.pop("pinned_address", "")
    if given.get("effective_ownership") == Ownership.THIRD_PARTY:
        given["ownership"] = given.pop("effective_ownership")


def trust_labels(unread: Mapping[str, object], fields: Mapping[str, object]) -> tuple[str, Mapping[str, str]]:
    """Check whether an entry of a node list hints that a third party runs the node. `unread` are the entry's values
    that match no node field, and `fields` are those that do.

    Returns the name of the value with the hint, and the labels that mark the node as a third party's. Both are empty if
    there is no hint, or if `fields` already settle the ownership.
    """
    labels = fields.get("labels")
    has_owner = isinstance(labels, Mapping) and not says_no(labels.get(OWNER_LABEL, ""))
    if has_owner or folded(str(fields.get("ownership"))) in {Ownership.OWN, Ownership.PROVIDER}:
        return "", {}
    for name, value in unread.items():
        if owner := _owner_in(name, str(value)):
            return name, {OWNER_LABEL: owner}
    for name, value in unread.items():
        if "ownership" not in fields and suggests_third_party(name, value):
            return name, IN_DOUBT
    return "", {}


def _owner_in(name: str, text: str) -> str:
    """Extract a node's owner from one cell of a node list; "" if it names none. Either the column's `name` resembles
    `volunteer`, or the cell's `text` contains `volunteer=NAME`."""
    if pair := re.search(rf"\b{OWNER_LABEL}\s*=([^,;]+)", text, re.IGNORECASE):
        name, text = OWNER_LABEL, pair[1]
    is_owners_column = resembles(normalise_name(name).removeprefix("labels_"), OWNER_LABEL)
    if not is_owners_column or not affirms(name, text) or text.strip().lower() in {*TRUE_WORDS, "x"}:
        return ""
    return "".join(filter(str.isprintable, text)).strip()[:MAX_VALUE_CHARS]


def repeated_trust_name(names: Iterable[object]) -> str | None:
    """Find a column that appears twice among `names` and that decides a node's trust: the ownership, the owner label or
    the labels. Return its name, or None. Such a duplicate is an error, because its value would hide the first one."""
    seen = set()
    for name in names:
        if (field := normalise_name(name)) in seen:
            return str(name)
        if field in {"ownership", "labels", f"label_{OWNER_LABEL}"}:
            seen.add(field)
    return None


def split_by_url(entry: Mapping[str, object] | str) -> tuple[list[Mapping[str, object] | str], list[str]]:
    """Split a list entry that has several URLs, as in a public list of chains, into one entry per URL. Also return the
    values that were skipped because they are not complete HTTP URLs."""
    if isinstance(entry, str):
        return [entry], []
    urls = ("url", *_ALIASES["url"])
    names = ("id", *_ALIASES["id"])
    name = next(
        (name for name, value in entry.items() if normalise_name(name) in urls and _is_list(value)), None
    )
    if name is None:
        return [entry], []
    # An entry with several URLs is named after its chain. Rename that field, so that it does not become the id of every
    # node.
    common = {
        f"{other} of the chain" if normalise_name(other) in names else other: value
        for other, value in entry.items()
        if other != name
    }
    nodes: list[Mapping[str, object] | str] = []
    unusable = []
    for each in entry[name]:  # type: ignore[attr-defined]  # narrowed by `_is_list`
        fields = each if isinstance(each, Mapping) else {"url": each}
        url = str(fields.get("url", ""))
        if re.match(r"https?://[^${}]+$", url, re.IGNORECASE):
            nodes.append({**common, **fields})
        else:
            unusable.append(shown_url(url))
    return nodes, unusable


def _is_list(value: object) -> bool:
    return isinstance(value, list) and bool(value) and all(isinstance(each, str | Mapping) for each in value)


def url_of(address: str, *, secure: bool = False) -> str:
    """Convert `HOST:PORT` to a URL; return anything else unchanged."""
    found = _HOST_PORT.fullmatch(address)
    if found is None:
        return address
    scheme = "https" if secure or found[1] == "443" else "http"
    return f"{scheme}://{address}"


def _value(name: str, value: object) -> object:
    """Strip whitespace, and parse headers written as `NAME: VALUE` and separated by `;`."""
    if not isinstance(value, str):
        return value
    pairs = [part.partition(":") for part in value.split(";")]
    if name == "headers" and all(colon for _, colon, _ in pairs):
        return {header.strip(): text.strip() for header, _, text in pairs}
    return value.strip()


def _labels(given: dict[str, object]) -> dict[str, str]:
    """Remove a node's labels from the list entry `given`, and return them. They may be written as a mapping, as one
    cell of `NAME=VALUE` pairs, or as one column per label."""
    found = given.get("labels")
    if isinstance(found, str):
        with suppress(ValueError):  # other lists have plain tags under `labels`
            found = parse_labels(re.split(r"[,;]", found))
    if not isinstance(found, Mapping):
        return pop_labels(given)
    del given["labels"]
    return {
        normalise_name(name): str(value) for name, value in found.items() if value is not None
    } | pop_labels(given)


def _websocket_option(given: dict[str, object]) -> dict[str, object]:
    """Remove a WebSocket URL from `given` and return it as the field `options`."""
    name = next((name for name in _WEBSOCKETS if str(given.get(name)).startswith(("ws://", "wss://"))), None)
    if name is None:
        return {}
    return {"options": {WEBSOCKET_URL: given.pop(name)}}


def _fields_for(given: Mapping[str, object]) -> Iterable[str]:
    """The node fields to look for in the list entry `given`. The field `key` is included only if the URL or the headers
    have the placeholder `{key}`; otherwise a column of that name is not an API key."""
    has_key = any(KEY in str(given.get(name)) for name in ("url", "headers"))
    return (field for field in NodeDocument.model_fields if field != "labels" and (field != "key" or has_key))


def normalise_name(name: object) -> str:
    """Normalise a field name: `Max. Conns` → `max_conns`. In YAML, a name may also be a number."""
    return re.sub(r"[\W_]+", "_", str(name)).strip("_").lower()


def _fits(field: str, name: str, value: object, kinds: Container[str]) -> bool:
    text = "" if value is None else str(value)
    if field == "provider":  # in other lists, `provider` is a plain name
        return isinstance(value, Mapping)
    if field == "ownership":  # in other lists, `ownership` may name a team or a contract
        return says_third_party(text) or folded(text) in {Ownership.OWN, Ownership.PROVIDER}
    if not text or name == field:
        return bool(text)
    if field == "url":
        return "://" in text or _HOST_PORT.fullmatch(text) is not None
    if field == "kind":
        return text.lower() in kinds
    return NAME.fullmatch(text) is not None and (field != "maxconn" or text.isdigit())


def _by_host(given: dict[str, object]) -> dict[str, object]:
    """Remove the separate host and port fields from the list entry `given`, and return them joined as the field `url`.
    Returns no field if there is no host."""
    name = next((name for name in _HOSTS if name in given), None)
    if name is None:
        return {}
    host = str(given.pop(name))
    if "port" not in given:
        return {"url": host}
    # Drop a trailing ".0": spreadsheets export a numeric column with empty cells as floats.
    port = str(given.pop("port")).removesuffix(".0")
    return {"url": f"{bracketed(host)}:{port}"}


_AMBIGUOUS_FIELDS = {"methods", "price", "currency"}
"""Provider settings whose names may mean something else in other tools' node lists. Such a column is used only if its
value is valid for the setting."""


def _provider(given: dict[str, object]) -> dict[str, object]:
    """Remove the top-level provider fields from `given` and return them."""
    found = {}
    for name in ProviderSettings.model_fields:
        value = provider_value(name, given.get(name))
        if name in given and (name not in _AMBIGUOUS_FIELDS or _is_valid(name, value)):
            found[name] = value
            del given[name]
    return found


def _is_valid(name: str, value: object) -> bool:
    try:
        ProviderSettings.model_validate({name: value})
    except ValidationError:
        return False
    return True


def _is_true(value: object) -> bool:
    return str(value).lower() in {"true", "https"}


class Entry(NamedTuple):
    """One entry of a node list, before validation. `value` is a URL, or a mapping with the field names that the list
    uses. `line` counts from 1. `file` is set if the list may span several files. `blocks` names the list's groups
    that have the entry, such as nginx's upstreams."""

    value: Mapping[str, object] | str
    line: int
    file: str = ""
    blocks: tuple[str, ...] = ()


class Unusable(NamedTuple):
    """A part of a node list that cannot become a node. It is reported as "ignored, because REASON: NAME", so neither
    `name` nor `reason` may contain a secret."""

    name: str
    reason: str = NOT_HTTP


class Listing(NamedTuple):
    """A parsed node list, before validation.

    - `entries` are the nodes, in their original order.
    - `ignored` names the fields and settings that nodegate has no use for.
    - `unusable` are the parts that cannot become nodes.
    - `kind` is the default kind of node that the list's format implies.
    - `shared` are the top-level values outside the list of nodes, which apply to all entries.
    """

    entries: Sequence[Entry]
    ignored: Iterable[str] = ()
    unusable: Sequence[Unusable] = ()
    kind: str | None = None
    shared: Sequence[tuple[str, str]] = ()
    notes: Sequence[Fault] = ()
