"""`[fabio]`: routing by tags on Consul services, in the formats of Fabio and of nodegate's predecessor."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Literal

from pydantic import AfterValidator, Field

from nodegate.base.files.text import UnusableFile, read_text
from nodegate.settings.checks import Name, Section

_USABLE = re.compile(r"\$(2[aby]|5|6)\$[./A-Za-z0-9$=]+|\$apr1\$[./A-Za-z0-9]{0,8}\$[./A-Za-z0-9]{22}")
_USER = re.compile(r"[!-9;-~]{1,64}")


def _checked_network(text: str) -> str:
    """A network in CIDR form or a single address."""
    try:
        return str(ipaddress.ip_network(text, strict=False))
    except ValueError as error:
        raise ValueError(f"{text!r} is not a network such as 10.0.0.0/8") from error


Network = Annotated[str, AfterValidator(_checked_network)]


class AuthScheme(Section):
    """HTTP basic authentication for routes with the option `auth=NAME`."""

    file: Path
    """An htpasswd file with bcrypt (`$2y$`), Apache MD5 (`$apr1$`) or crypt (`$5$`, `$6$`) hashes. It is read at
    startup and at each reload."""
    realm: str = Field("", max_length=100, pattern=r"^[ !#-\[\]-~]*$")
    """Realm that browsers show. If empty, it is `NAME`."""


class FabioSettings(Section):
    """Routing by [Fabio's tags](reference/fabio-tags.md) on Consul services. It takes effect only with a Consul
    registry."""

    enabled: bool = True
    """Create routes from `urlprefix-` tags."""
    predecessor: bool = True
    """Also accept the `haproxy.` tags of nodegate's predecessor, the HAProxy and Consul load balancer for IRI."""
    strict: bool = False
    """Behave like Fabio where nodegate deliberately differs: a failing check removes an instance at once, without
    damping; Consul's `Weights` are ignored; a port in the `Host` header must also be in the route; and a route with
    an invalid redirect is proxied."""
    tag_prefix: str = Field("urlprefix-", min_length=1, pattern=r"^\S+$")
    """Prefix of the routing tags."""
    service_status: tuple[Literal["passing", "warning", "critical", "unknown"], ...] = Field(
        ("passing",), min_length=1
    )
    """Statuses of a Consul check that allow an instance to serve."""
    checks_required: Literal["one", "all"] = "one"
    """Whether one or all of an instance's own checks must have a status from `service_status`."""
    unchecked: bool = False
    """Also route to instances that have no check of their own, which Fabio never does. nodegate's probes then
    determine their health."""
    matcher: Literal["prefix", "iprefix", "glob"] = "prefix"
    """How a route's path is matched: as a prefix, as a case-insensitive prefix, or as a glob over the whole path."""
    glob_hosts: bool = True
    """Allow globs, such as `*.example.com`, in the hosts of routes."""
    no_route_status: int = Field(404, ge=200, le=599)
    """HTTP status for requests that match no route."""
    max_header_bytes: int = Field(65_536, ge=16_384, le=1_048_576)
    """Maximum size of the request headers in bytes, once there are service routes. Fabio allows 1,048,576, which
    would triple HAProxy's CPU time per request."""
    trusted_proxies: tuple[Network, ...] = Field((), max_length=24)
    """Networks whose `Forwarded`, `X-Forwarded-*` and `X-Real-Ip` headers are kept and extended. For all other
    clients, these headers are replaced. Nodes of the kinds `rebased` and `rebased-grpc` always get a single address
    in `X-Forwarded-For`."""
    auth: Mapping[Name, AuthScheme] = Field(default_factory=dict)


def htpasswd_users(text: str) -> tuple[tuple[str, str], ...]:
    """Parse users and hashes. Raises UnusableFile, with the line, for an entry that HAProxy cannot verify."""
    users: dict[str, str] = {}
    for number, line in enumerate(map(str.strip, text.splitlines()), start=1):
        if not line or line.startswith("#"):
            continue
        user, colon, secret = line.partition(":")
        if not colon or _USER.fullmatch(user) is None:
            raise UnusableFile("write NAME:HASH", number)
        if _USABLE.fullmatch(secret) is None:
            message = (
                f"the password of {user!r} has an unsupported hash format; "
                "write it with `htpasswd -B` (bcrypt) or `openssl passwd -6`"
            )
            raise UnusableFile(message, number)
        users[user] = secret
    return tuple(users.items())


def read_htpasswd(path: Path) -> tuple[tuple[str, str], ...]:
    """Read the users of an htpasswd file. Raises UnusableFile."""
    return htpasswd_users(read_text(path))


def read_users(fabio: FabioSettings) -> tuple[tuple[str, tuple[tuple[str, str], ...]], ...]:
    """The users of each scheme of `[fabio.auth]`. Raises BadDocument, naming the file."""
    found = []
    for name, scheme in sorted(fabio.auth.items()):
        try:
            found.append((name, read_htpasswd(scheme.file)))
        except UnusableFile as error:
            raise error.of(scheme.file, f"fabio.auth.{name}.file") from error
    return tuple(found)
