"""Parses the node address that an owner typed, and decides which IP addresses may be probed (SSRF protection). Pure.

The table has IANA's special-purpose address registries (IPv4 and IPv6, as of 2025) and the addresses of cloud metadata
services. It is spelled out because `is_global` differs for several of them between patch releases of Python 3.11."""

from __future__ import annotations

import re
from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address, IPv6Network, ip_address, ip_network
from urllib.parse import urlsplit

from nodegate.base.net.addresses import ascii_host, url_host_port, within
from nodegate.base.text.redaction import looks_secret
from nodegate.kinds import conventions_of
from nodegate.settings.checks import checked_url

Address = IPv4Address | IPv6Address

MAX_ADDRESS_CHARS = 300
LOW_PORTS = frozenset({80, 443})
"""The only ports below 1024 that are probed: a public form must not connect to third parties' mail or SSH servers."""

_SPECIAL_NETWORKS = {
    "this host": ("0.0.0.0/8", "::/128"),
    "the loopback": ("127.0.0.0/8", "::1/128"),
    "a private network": ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7", "fec0::/10"),
    "a network behind a carrier's NAT": ("100.64.0.0/10",),
    "link-local": ("169.254.0.0/16", "fe80::/10"),
    "a cloud's own service": ("168.63.129.16/32",),
    "multicast": ("224.0.0.0/4", "ff00::/8"),
    "reserved": (
        "192.0.0.0/24", "192.88.99.0/24", "240.0.0.0/4", "100::/64", "100:0:0:1::/64", "2001::/23", "5f00::/16",
    ),
    "for documentation or tests only": (
        "192.0.2.0/24", "198.51.100.0/24", "203.0.113.0/24", "198.18.0.0/15", "2001:db8::/32", "3fff::/20",
    ),
    "an IPv4 address in disguise": ("::ffff:0:0/96", "::/96", "64:ff9b::/96", "64:ff9b:1::/48", "2002::/16"),
}  # fmt: skip
_NETWORKS = [(word, ip_network(text)) for word, cidrs in _SPECIAL_NETWORKS.items() for text in cidrs]
_GLOBAL_V6 = IPv6Network("2000::/3")


def url_of(text: str, *, kind: str, path: str = "") -> str:
    """Build the node's URL from `HOST`, `HOST:PORT` or a URL. The defaults are the kind's port and the pool's `path`.
    Raises ValueError with a message for the owner."""
    typed = text.strip()
    if not typed:
        raise ValueError(f"enter the address of your node, such as {_with_port('node.example.org', kind)}")
    if len(typed) > MAX_ADDRESS_CHARS:
        raise ValueError(f"a node's address has at most {MAX_ADDRESS_CHARS} characters")
    if "@" in typed:
        raise ValueError("a node's address must have no user name or password")
    if "://" not in typed:
        typed = f"http://{_with_port(typed, kind)}"
    scheme, _, rest = typed.partition("://")
    netloc, slash, tail = rest.partition("/")
    if not netloc.isascii():
        host, colon, port_text = netloc.partition(":")
        netloc = f"{ascii_host(host)}{colon}{port_text}"
    url = checked_url(f"{scheme.lower()}://{netloc}{slash}{tail}")
    own = urlsplit(url).path
    if own not in {"", path}:
        wanted = f"{path} or none" if path else "none"
        raise ValueError(f"the path {own} is not what this fleet uses; the path must be {wanted}")
    _, port = url_host_port(url)
    if port < 1024 and port not in LOW_PORTS:
        raise ValueError(f"port {port} is not allowed: your node must listen on 80, 443, or 1024 and above")
    if own:
        return url
    return f"{url}{path}"


def gateway_url_of(text: str) -> str:
    """Validate and normalise the URL of a volunteer's own nodegate. Unlike a node's URL, it may have any simple path,
    because that path selects a pool. Raises ValueError with a message for the volunteer."""
    url = checked_url(text)
    path = urlsplit(url).path
    if not re.fullmatch(r"(/[A-Za-z0-9][A-Za-z0-9_.-]*)*", path) or any(map(looks_secret, path.split("/"))):
        raise ValueError("the path of a gateway's URL must be that of its pool, such as /iota")
    return url_of(url, kind="http", path=path)


def forbidden(address: str, allowed: Sequence[str] = ()) -> str | None:
    """Why this IP address is refused; None if it is acceptable or in `allowed`. Raises ValueError if it is invalid."""
    ip = ip_address(address)
    if getattr(ip, "scope_id", None) is not None:
        return f"{address} is valid on one network link only"
    if within(address, allowed):
        return None
    for description, network in _NETWORKS:
        if ip.version == network.version and ip in network:
            return f"{address} is {description}, and cannot be reached over the internet"
    if not ip.is_global or (isinstance(ip, IPv6Address) and ip not in _GLOBAL_V6):
        return f"{address} is not a public address"
    return None


def _with_port(typed: str, kind: str) -> str:
    """Add the kind's default port to a host or bare IPv6 address that has none; a path may follow."""
    netloc, slash, rest = typed.partition("/")
    if netloc.count(":") > 1 and not netloc.startswith("["):
        netloc = f"[{netloc}]"
    port = conventions_of(kind).port
    if port is not None and not re.search(r":[0-9]*$", netloc.rpartition("]")[2]):
        netloc = f"{netloc}:{port}"
    return f"{netloc}{slash}{rest}"
