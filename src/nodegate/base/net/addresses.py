"""Host and port parsing and formatting. An IPv6 host has brackets only before a port or in a URL. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from ipaddress import ip_address, ip_network
from urllib.parse import SplitResult, urlsplit

from nodegate.base.memo import fleet_cache
from nodegate.errors import Unsafe

WILDCARDS = {"*": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 -- compared, not bound
"""Wildcard listen hosts, each with its loopback address."""
PRIVATE_NETWORKS = (
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "100.64.0.0/10",
    "169.254.0.0/16",
    "fc00::/7",
)
"""The networks from which load balancers, Ingress controllers and container bridges connect."""
DEFAULT_PORTS = {"http": 80, "https": 443}
_XN = re.compile(r"xn--[a-z0-9-]+")
_IPV6_HOST_PORT = re.compile(r"\[(?P<host>[^\]]*)\]:(?P<port>[0-9]+)")


def bracketed(host: str) -> str:
    if ":" in host and not host.startswith("["):
        return f"[{host}]"
    return host


def host_port(host: str, port: int) -> str:
    """Format an address as `HOST:PORT`, with an IPv6 host in brackets."""
    return f"{bracketed(host)}:{port}"


def ascii_host(host: str) -> str:
    """Encode a host name as IDNA (xn--). Raises ValueError if that is impossible."""
    if host.isascii():
        return host
    import idna

    try:
        return idna.encode(host, uts46=True).decode("ascii")
    except idna.IDNAError as error:
        raise ValueError(f"{host!r} is not a valid host name") from error


def decode_idna(text: str) -> str:
    """Decode the IDNA (xn--) labels in a URL or an e-mail address."""
    return _XN.sub(_decode_label, text)


def _decode_label(found: re.Match[str]) -> str:
    import idna

    try:
        return idna.decode(found[0])
    except idna.IDNAError:
        return found[0]


def split_host_port(address: str) -> tuple[str, int]:
    """Split `HOST:PORT` and remove brackets. Raises Unsafe for any other format."""
    if (match := _IPV6_HOST_PORT.fullmatch(address)) is not None:
        return match["host"], int(match["port"])
    host, colon, port = address.rpartition(":")
    if not colon or not (port.isascii() and port.isdigit()):
        raise Unsafe(f"{address!r} is not HOST:PORT")
    return host, int(port)


def is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def is_loopback(host: str) -> bool:
    """True for `localhost` and loopback addresses; names are not resolved."""
    return host == "localhost" or (is_address(host) and ip_address(host).is_loopback)


def is_ipv6(host: str) -> bool:
    return ":" in host


def has_both_families(addresses: Iterable[str]) -> bool:
    return len(set(map(is_ipv6, addresses))) == 2


def within(address: str, networks: Iterable[str]) -> bool:
    return any(ip_address(address) in ip_network(text) for text in networks)


def limit_key_of(address: str) -> str:
    """The key under which rate limits count an IP address. Raises ValueError for an invalid address.

    An IPv4 or IPv4-mapped address gives the IPv4 address. An IPv6 address gives its /64 network, which is one
    household."""
    ip = ip_address(address.partition("%")[0])
    if ip.version == 4:
        return str(ip)
    return str(ip.ipv4_mapped or ip_network((int(ip) >> 64 << 64, 64)))


def table_key_of(address: str) -> str:
    """The key of an IP address in HAProxy's stick tables: an IPv4 address itself, or the first address of an IPv6
    address's /64 network."""
    return limit_key_of(address).removesuffix("/64")


def local_host_port(address: str) -> str:
    """The `HOST:PORT` to reach a local listener on: a wildcard host becomes loopback. Raises Unsafe if malformed."""
    host, port = split_host_port(address)
    return host_port(WILDCARDS.get(host, host), port)


def ipv4_part(listen: str) -> str:
    """Narrow a dual-stack listen address to IPv4: `[::]:80` becomes `*:80`. Any other address is returned unchanged."""
    return listen.replace("[::]:", "*:")


def url_port(url: SplitResult) -> int:
    return url.port or DEFAULT_PORTS.get(url.scheme, 80)


@fleet_cache
def url_host_port(url: str) -> tuple[str, int]:
    parts = urlsplit(url)
    return parts.hostname or "", url_port(parts)


@fleet_cache  # called for every node in every reconciliation
def url_path(url: str) -> str:
    """The path of a validated URL without a final slash, "" if it has none."""
    return urlsplit(url).path.rstrip("/")


def without_final_slash(url: str) -> str:
    """The URL without a slash at the end of its path. Both forms name the same node."""
    base, mark, query = url.partition("?")
    return base.rstrip("/") + mark + query


def has_final_slash(url: str) -> bool:
    return url.partition("?")[0].endswith("/")


def with_query(path: str, query: str) -> str:
    """Add `query` to a request target that may have one already."""
    if not query:
        return path
    if "?" in path:
        return f"{path}&{query}"
    return f"{path}?{query}"


def is_within(address: str, networks: Iterable[str]) -> bool:
    """Whether an IP address is in any of the networks; False for a string that is no address."""
    try:
        parsed = ip_address(address)
    except ValueError:
        return False
    return any(parsed in ip_network(network) for network in networks)
