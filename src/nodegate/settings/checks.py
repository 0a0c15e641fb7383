"""Validators for single values: names, addresses, URLs and paths."""

from __future__ import annotations

import ipaddress
import re
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Literal, get_args
from urllib.parse import SplitResult, urlsplit

from pydantic import AfterValidator, BaseModel, ConfigDict, Field
from pydantic.fields import FieldInfo

from nodegate.base.net.addresses import bracketed
from nodegate.base.plugins import installed_name
from nodegate.base.text.redaction import shown_url, without_login
from nodegate.base.text.suggestions import suggest_address, suggest_url

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
Scalar = str | int | float | bool

_ENCODING_HINT = (
    "in a password, percent-encode special characters, such as %2F for /, %3F for ? and %23 for #"
)
_AT_IN_QUERY = re.compile(
    r"""(?:[^/?\#]*@)?                              # login
        (?:[\w.-]+|\[[\w:.]+\])(?::[0-9]{0,5})?     # host and port
        (?:/[^?\#@]*\?|\?[^@=]*=)[^\#]*             # a query after a path, or with `@` only in values
        | [\w.-]+\?[^\#]*                           # or any query after a bare host
    """,
    re.VERBOSE,
)


class Section(BaseModel):
    """A table of the document: frozen, and strict about unknown keys."""

    model_config = ConfigDict(extra="forbid", frozen=True, allow_inf_nan=False)


def section_in(field: FieldInfo) -> type[Section] | None:
    """The model of a setting that is a table or a collection of tables; None for a plain value."""
    types = (field.annotation, *get_args(field.annotation))
    return next((each for each in types if isinstance(each, type) and issubclass(each, Section)), None)


def checked_name(text: str) -> str:
    """Validate a node's or pool's name. It appears in HAProxy's configuration, in URLs and in metric labels."""
    if NAME.fullmatch(text) is None:
        raise ValueError(
            f"use 1 to 63 letters, digits, '.', '_' or '-', starting with a letter or digit, not {without_login(text)[:80]!r}"
        )
    return text


def checked_host_or_ip(text: str) -> str:
    """A host name, an IPv4 address, or an IPv6 address without brackets, lower-cased.

    Strict because hosts end up in HAProxy's configuration and in its runtime commands.
    """
    name = text.lower()
    if ":" in name or re.fullmatch(r"[0-9.]+", name):
        try:
            address = ipaddress.ip_address(name)
        except ValueError as error:
            raise ValueError(f"{text!r} is not an IP address") from error
        if getattr(address, "scope_id", None) is not None:
            raise ValueError(f"{text!r} has a zone id; link-local addresses are not supported")
        return name
    if len(name) > 253 or not re.fullmatch(r"[a-z0-9_]([a-z0-9._-]*[a-z0-9_])?\.?", name):
        raise ValueError(f"{text!r} is not a host name; write international names in their xn-- form")
    return name


def checked_address(text: str, usual: str = "") -> str:
    """Validate a `HOST:PORT` address. The host is a name, an IPv4 address, an IPv6 address in brackets, or `*` for all
    IPv4 addresses. If the host or port is missing, the error suggests taking it from the address `usual`."""
    if "@" in text:
        raise ValueError(f"{shown_url(text)!r} is not HOST:PORT: it must have no user name or password")
    host, colon, port = text.rpartition(":")
    if not colon or not host or not re.fullmatch(r"[0-9]{1,5}", port) or not 0 < int(port) < 65536:
        message = f"{text!r} is not HOST:PORT with a port from 1 to 65535"
        if usual and text:
            suggestion = suggest_address(text, usual)
            with suppress(ValueError):
                message += f"; did you mean {checked_address(suggestion)!r}?"
        raise ValueError(message)
    bracketed = host.startswith("[") and host.endswith("]")
    if (":" in host) != bracketed:
        raise ValueError(
            f"{text!r}: write IPv6 addresses, and only them, in brackets, such as [2001:db8::1]:443"
        )
    if host != "*":
        checked_host_or_ip(host[1:-1] if bracketed else host)
    return text


def has_unencoded_login(url: str) -> bool:
    """True if the URL's user name or password contains a raw `/`, `?` or `#`. A URL parser would then mistake a part of
    the password for the host or path."""
    address = re.sub(r"^[\w+]+:/{1,2}", "", url)
    return re.search(r"[/?#].*@", address, re.DOTALL) is not None and not _AT_IN_QUERY.fullmatch(address)


def check_login(url: str) -> None:
    """Raise ValueError if the URL's user name or password is not percent-encoded. Call this before splitting the URL.
    Otherwise pieces of the password could end up in the host or path, where error messages would show them."""
    if has_unencoded_login(url):
        raise ValueError(
            f"{shown_url(url)!r} has a user name or password that is not valid in a URL; {_ENCODING_HINT}"
        )


def split_url(url: str) -> SplitResult:
    """Like `urlsplit`, with a valid port. Raises ValueError, which repeats no part of a password."""
    try:
        parts = urlsplit(url)
        _ = parts.port
    except ValueError:
        hint = f"; {_ENCODING_HINT}" if without_login(url) != url else ""
        raise ValueError(f"{shown_url(url)!r} is not a URL: its host or port is not valid{hint}") from None
    return parts


def checked_url(text: str) -> str:
    """Validate and normalise an absolute http or https URL without credentials, query or fragment.

    Scheme and host are lower-cased, and a trailing slash is removed. The WebSocket URL of an IOTA EVM node,
    `…/v1/chain/evm/ws`, loses its `/ws` and so becomes the node's API URL."""
    check_login(text)
    shown = shown_url(text)
    parts = split_url(text)
    port = parts.port
    if parts.scheme not in {"http", "https"} or not parts.hostname or port == 0:
        suggestion = suggest_url(text)
        if not suggestion and re.fullmatch(r"[\w.-]+:[0-9]{2,5}(/\S*)?", text):
            suggestion = f"http://{text}"
        hint = ""
        if suggestion:
            hint = f"; did you mean {shown_url(suggestion)!r}?"
        raise ValueError(f"{shown!r} is not a URL such as http://192.0.2.1:14265{hint}")
    if not re.fullmatch(r"[^?#@\"'\\\s]*", text) or not text.isascii() or not text.isprintable():
        raise ValueError(
            f"{shown!r} must have no user name, query, fragment, space, quote or non-ASCII character"
        )
    host = checked_host_or_ip(parts.hostname)
    url_host = bracketed(host)
    written = parts.netloc.lower()
    if not written.startswith(url_host) or not re.fullmatch(r"(:[0-9]*)?", written[len(url_host) :]):
        raise ValueError(f"{shown!r} is not a URL such as http://192.0.2.1:14265")
    authority = url_host
    if port is not None:
        authority += f":{port}"
    url = f"{parts.scheme}://{authority}{parts.path}".rstrip("/")
    if not url.endswith("/v1/chain/evm/ws"):
        return url
    return url.removesuffix("/ws")


def checked_node_url(text: str) -> str:
    """Like `checked_url`, but with an optional query, in which some providers expect the key and the network.
    A path other than the root keeps its final slash, because some proxies serve a node only there."""
    if text.lower().startswith(("ws://", "wss://")):
        raise ValueError(
            f"this is a WebSocket URL; give the node's HTTP URL, such as {shown_url('http' + text[2:])} (its port may differ)"
        )
    check_login(text)
    base, _, query = text.partition("?")
    if not re.fullmatch(r"[A-Za-z0-9._~!$&()*+,;=:@%/{}-]*", query):
        raise ValueError(
            f"the query of {shown_url(text).partition('?')[0]!r} has a character that must be percent-encoded"
        )
    url = checked_url(base)
    if base.endswith("/") and split_url(url).path:
        url += "/"
    return f"{url}?{query}" if query else url


def checked_path(text: str) -> str:
    """A path prefix such as `/evm`; the empty string is the root."""
    if text and (not re.fullmatch(r"/[A-Za-z0-9._~!$&'()*+,;=:@%/-]*", text) or "//" in text):
        raise ValueError(f"{text!r} is not a path such as /evm")
    return text.rstrip("/")


def checked_host(text: str) -> str:
    """A host name as clients send it, lower-cased, without port."""
    if not re.fullmatch(r"[A-Za-z0-9]([A-Za-z0-9.-]*[A-Za-z0-9])?", text):
        raise ValueError(f"{text!r} is not a host name")
    return text.lower()


def checked_network(text: str) -> str:
    """A network such as 192.0.2.0/24 or 2001:db8::/32; a single address is one too."""
    try:
        return str(ipaddress.ip_network(text))
    except ValueError as error:
        raise ValueError(f"{text!r} is not a network such as 192.0.2.0/24: {error}") from error


Name = Annotated[str, AfterValidator(checked_name)]
Kind = Annotated[Name, AfterValidator(installed_name)]
"""A node kind, case-insensitive. It need not be installed here: another gateway may have written it."""
Address = Annotated[str, AfterValidator(checked_address)]
ClientAddress = Annotated[str, AfterValidator(partial(checked_address, usual="*:14267"))]
AdminAddress = Annotated[str, AfterValidator(partial(checked_address, usual="127.0.0.1:9780"))]
Url = Annotated[str, AfterValidator(checked_url)]
NodeUrl = Annotated[str, AfterValidator(checked_node_url)]
PathPrefix = Annotated[str, AfterValidator(checked_path)]
Network = Annotated[str, AfterValidator(checked_network)]
HostName = Annotated[str, AfterValidator(checked_host)]
Header = Annotated[str, Field(pattern=r"^[A-Za-z0-9-]*$")]
PolicyChoice = Literal["default", "off"] | Path
