"""Routing tag options: one table of parsers, and the options that nodegate does not support."""

from __future__ import annotations

import ipaddress
import math
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace

from nodegate.model.routes import Redirect, RouteActions

_HOST = re.compile(r"[A-Za-z0-9_]([A-Za-z0-9._-]*[A-Za-z0-9])?(:[0-9]{1,5})?")
_PATH = re.compile(r"/[!-~]*")
_LOCATION = re.compile(r"[!-~]+")
_NUMBER = re.compile(
    r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]{1,3})?|[+-]?(nan|inf|infinity)", re.IGNORECASE
)
MAX_STRIP_CHARS = 127
"""The maximum length of the path prefix that a tag's `strip` option removes. nodegate's HAProxy rules remove it in
steps of 1, 2, 4, … 64 characters, which add up to 127."""

UPSTREAM = "dst"
"""The value of the option `host` that stands for the instance's own address and port."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TagOptions:
    """The parsed options of one Fabio routing tag. `registers` is the NAME of `register=NAME`: a service name under
    which the gateway registers itself in Consul."""

    weight: float = 0.0
    https: bool = False
    verify: bool = True
    registers: str = ""
    treatment: RouteActions = field(default_factory=RouteActions)


class _InvalidOption(ValueError):
    """An option that makes its tag unusable."""


class _InvalidAccessRule(ValueError):
    """An invalid access rule: the route denies all requests."""


class _IgnoredOption(ValueError):
    """An option that is ignored; the tag is used without it."""


def parse_options(options: Mapping[str, str], *, strict: bool) -> tuple[TagOptions | None, tuple[str, ...]]:
    """Parse the options (None if the tag is unusable), with a message for each option that is not applied.

    An invalid access rule closes the route to everybody, so that a restriction never fails open. With `strict`, an
    invalid redirect is ignored, as in Fabio; otherwise it invalidates the tag."""
    parsed = TagOptions()
    errors: list[str] = []
    closed = ""
    given = {name: value for name, value in options.items() if value or name not in _MAY_BE_EMPTY}
    for name, value in given.items():
        try:
            if name in _UNSUPPORTED:
                raise _InvalidOption(f"{name}={value} is not supported")
            if name not in _PARSERS:
                raise _IgnoredOption(f"the option {name!r} is unknown and has no effect")
            parsed = _PARSERS[name](parsed, value)
        except _InvalidAccessRule as error:
            closed = str(error)
        except _IgnoredOption as error:
            errors.append(str(error))
        except _InvalidOption as error:
            if not (strict and name == "redirect"):
                return None, (*errors, f"{error}; the tag is ignored")
            errors.append(f"{error}; it is ignored, and requests are proxied")
    if "allow" in options and "deny" in options:
        closed = "allow and deny cannot be combined"
    if closed:
        errors.append(f"{closed}; the route is closed for everybody")
        parsed = _with_treatment(parsed, closed=closed, allow=(), deny=())
    return parsed, tuple(errors)


def _with_treatment(parsed: TagOptions, **changes: object) -> TagOptions:
    return replace(parsed, treatment=replace(parsed.treatment, **changes))  # type: ignore[arg-type]


def _weight(parsed: TagOptions, value: str) -> TagOptions:
    if _NUMBER.fullmatch(value) is None:
        raise _InvalidOption(f"weight={value} is not a number such as 0.2")
    weight = float(value)
    if math.isnan(weight) or weight <= 0:
        weight = 0.0
    return replace(parsed, weight=min(weight, 1e6))


def _proto(parsed: TagOptions, value: str) -> TagOptions:
    if value == "https":
        return replace(parsed, https=True)
    if value == "http":
        return parsed
    if value in {"tcp", "grpc", "grpcs", "tcp-dynamic", "https+tcp+sni", "tcp+sni"}:
        raise _InvalidOption(f"proto={value} is not supported: nodegate routes HTTP and HTTPS")
    raise _InvalidOption(f"proto={value} is unknown")


def _path(name: str, value: str) -> str:
    if _PATH.fullmatch(value) is None:
        raise _InvalidOption(f"{name}={value} is not a path that begins with a slash, in printable ASCII")
    return value


def _strip(parsed: TagOptions, value: str) -> TagOptions:
    path = _path("strip", value)
    if len(path) > MAX_STRIP_CHARS:
        raise _InvalidOption(f"strip is longer than {MAX_STRIP_CHARS} characters")
    return _with_treatment(parsed, strip=path)


def _host(parsed: TagOptions, value: str) -> TagOptions:
    if _HOST.fullmatch(value) is None:
        raise _InvalidOption(f"host={value} is not a host name")
    return _with_treatment(parsed, host=value)


def _redirect(parsed: TagOptions, value: str) -> TagOptions:
    code, comma, url = value.partition(",")
    if not comma or re.fullmatch(r"30[12378]", code) is None:
        raise _InvalidOption(f"redirect={value} is not CODE,URL with a code of 301, 302, 303, 307 or 308")
    if _LOCATION.fullmatch(url) is None or re.match(r"https?://[^/]|/", url) is None:
        raise _InvalidOption(f"redirect={value} has no URL that begins with http://, https:// or a slash")
    if url.count("$path") > 1 or url.count("$host") > 1:
        raise _InvalidOption(f"redirect={value} has $path or $host more than once")
    return _with_treatment(parsed, redirect=Redirect(code=int(code), url=url))


def _networks(name: str, value: str) -> tuple[str, ...]:
    networks = []
    for word in value.split(","):
        kind, colon, text = word.strip().partition(":")
        if kind != "ip" or not colon:
            raise _InvalidAccessRule(f"{name}={value} is not ip:NETWORK")
        try:
            networks.append(str(ipaddress.ip_network(text, strict=False)))
        except ValueError:
            raise _InvalidAccessRule(
                f"{name}={value}: {text!r} is not a network such as 10.0.0.0/8"
            ) from None
    return tuple(dict.fromkeys(networks))


def _auth(parsed: TagOptions, value: str) -> TagOptions:
    if re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", value) is None:
        raise _InvalidAccessRule(f"auth={value} is not the name of a scheme")
    return _with_treatment(parsed, auth=value)


def _tlsskipverify(parsed: TagOptions, value: str) -> TagOptions:
    if value not in {"true", "false"}:
        raise _IgnoredOption(f"tlsskipverify={value} is neither true nor false; certificates are verified")
    return replace(parsed, verify=value != "true")


def _register(parsed: TagOptions, value: str) -> TagOptions:
    if re.fullmatch(r"[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?", value) is None:
        raise _IgnoredOption(f"register={value} is not a valid DNS label; it is not registered")
    return replace(parsed, registers=value)


_UNSUPPORTED = ("pxyproto", "grpcservername")
_MAY_BE_EMPTY = ("proto", "strip", "prepend", "host", "tlsskipverify")
_PARSERS: Mapping[str, Callable[[TagOptions, str], TagOptions]] = {
    "weight": _weight,
    "proto": _proto,
    "strip": _strip,
    "prepend": lambda meaning, value: _with_treatment(meaning, prepend=_path("prepend", value)),
    "host": _host,
    "redirect": _redirect,
    "allow": lambda meaning, value: _with_treatment(meaning, allow=_networks("allow", value)),
    "deny": lambda meaning, value: _with_treatment(meaning, deny=_networks("deny", value)),
    "auth": _auth,
    "tlsskipverify": _tlsskipverify,
    "register": _register,
}
