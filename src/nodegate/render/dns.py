"""GeoDNS: gdnsd configuration that resolves one name to the client's nearest gateway with enough healthy nodes.

gdnsd polls each gateway's `gateway.health`, and locates clients with a GeoIP database or a list of networks.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

from nodegate.base.net.addresses import split_host_port
from nodegate.errors import Unsafe
from nodegate.render import Rendered, raise_option_errors

CHECK_INTERVAL = 3
"""Seconds between health checks; two consecutive failures remove a gateway."""
CHECK_TIMEOUT = 2
"""Seconds for a gateway to respond, possibly from another continent."""
RISE_CHECKS = 3
"""Consecutive successful checks until a gateway is returned again."""

_LABEL = r"[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9])?"
_HOST = re.compile(rf"(?=.{{1,253}}$){_LABEL}(\.{_LABEL})+")
_GATEWAY = re.compile(r"(?P<name>[^=]*)=(?P<addresses>[^@]*)(@(?P<place>.*))?")
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Site:
    """A gateway in DNS. `location` is its latitude and longitude in degrees, if given."""

    name: str
    addresses: tuple[IPv4Address | IPv6Address, ...]
    location: tuple[float, float] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class NearestGateway:
    """GeoDNS settings that resolve the name `host` to the nearest healthy gateway.

    - `database`: a GeoIP2 city database for locating clients.
    - `networks`: maps client networks to gateways, and takes precedence over `database`.
    - `health_port`: the port of the gateways' setting `gateway.health`.
    - `pool`, `ready`: a gateway is healthy if this pool (None: all pools) has at least `ready` ready nodes.
    - `ttl`: the DNS records' lifetime in seconds.
    - `listen`: gdnsd's addresses, each with a port unless that is 53. Empty means all addresses.
    """

    host: str
    nameservers: Sequence[str]
    sites: Sequence[Site]
    database: str | None = None
    networks: Mapping[str, str] = field(default_factory=dict)
    health_port: int = 9781
    pool: str | None = None
    ready: int = 1
    ttl: int = 30
    listen: Sequence[str] = ()


def parse_site(text: str) -> Site:
    """Parse NAME=ADDRESS[,ADDRESS]@LATITUDE,LONGITUDE. Raises ValueError with a message for the user."""
    form = "write it as NAME=ADDRESS@LATITUDE,LONGITUDE, such as frankfurt=192.0.2.11@50.1,8.7"
    match = _GATEWAY.fullmatch(text.strip())
    if match is None or _NAME.fullmatch(match["name"]) is None:
        raise ValueError(f"{text!r}: {form}")
    try:
        addresses = tuple(ip_address(word.strip()) for word in match["addresses"].split(","))
    except ValueError as error:
        raise ValueError(f"{text!r}: {error}; {form}") from None
    return Site(name=match["name"], addresses=addresses, location=_parse_location(match["place"], text))


def render_dns(geodns: NearestGateway) -> tuple[Rendered, ...]:
    """Render gdnsd's configuration and the zone file. Raises BadDocument with all invalid options."""
    raise_option_errors(_option_errors(geodns))
    return (
        Rendered(path="config", install="/etc/gdnsd/config", text=_configuration(geodns)),
        Rendered(path=f"zones/{geodns.host}", install=f"/etc/gdnsd/zones/{geodns.host}", text=_zone(geodns)),
    )


def _parse_location(text: str | None, whole: str) -> tuple[float, float] | None:
    if text is None:
        return None
    try:
        latitude, longitude = (float(word) for word in re.split(r"\s*[,/ ]\s*", text.strip()))
    except ValueError:
        latitude = longitude = math.nan
    if not (-90 <= latitude <= 90 and -180 <= longitude <= 180):
        raise ValueError(f"{whole!r}: {text!r} is not a location; latitude and longitude look like 50.1,8.7")
    return latitude, longitude


def _configuration(geodns: NearestGateway) -> str:
    names = [site.name for site in geodns.sites]
    nearest = [f"datacenters => {_format_list(names)}"]
    if geodns.database is not None:
        locations = [f"{site.name} => {_format_list(site.location or ())}" for site in geodns.sites]
        # Set auto_dc_limit to 0 (unlimited). By default, gdnsd considers only the three gateways nearest to a client,
        # which would get none if those three are down.
        nearest += [
            f'geoip2_db => "{geodns.database}"',
            "auto_dc_limit => 0",
            *_block("auto_dc_coords", locations),
        ]
    if geodns.networks:
        others = {name: [name, *(other for other in names if other != name)] for name in names}
        nets = [
            f'"{ip_network(net)}" => {_format_list(others[name])}' for net, name in geodns.networks.items()
        ]
        nearest += _block("nets", nets)
    check = [
        "plugin => http_status",
        f"port => {geodns.health_port}",
        f'url_path => "/{geodns.pool or ""}?ready={geodns.ready}"',
        f"interval => {CHECK_INTERVAL}",
        f"timeout => {CHECK_TIMEOUT}",
        "down_thresh => 2",
        f"ok_thresh => {RISE_CHECKS}",
        f"up_thresh => {RISE_CHECKS}",
    ]
    listen = [f'"{text}"' for text in geodns.listen]
    sites = [line for site in geodns.sites for line in _block(site.name, _addresses(site))]
    gateways = ["map => nearest", "service_types => gateway", *_block("dcmap", sites)]
    geoip = _block("maps", _block("nearest", nearest)) + _block("resources", _block("gateways", gateways))
    lines = [
        "# The nearest gateway that has enough healthy nodes. gdnsd polls each gateway's gateway.health.",
        *(_block("options", [f"listen => {_format_list(listen)}"]) if listen else []),
        *_block("service_types", _block("gateway", check)),
        *_block("plugins", _block("geoip", geoip)),
    ]
    return "\n".join(lines) + "\n"


def _addresses(site: Site) -> Iterator[str]:
    for version in (4, 6):
        if these := [str(address) for address in site.addresses if address.version == version]:
            yield f"addrs_v{version} => {_format_list(these)}"


def _zone(geodns: NearestGateway) -> str:
    first = geodns.nameservers[0].rstrip(".")
    return "\n".join(
        (
            f"; The zone above must delegate {geodns.host} to these name servers. They have no zone transfers:",
            "; each gets a copy of these files.",
            f"@ {geodns.ttl} SOA {first}. hostmaster.{first}. ( 1 7200 1800 259200 {geodns.ttl} )",
            *(f"@ 3600 NS {server.rstrip('.')}." for server in geodns.nameservers),
            f"@ {geodns.ttl}/5 DYNA geoip!gateways",
            "",
        )
    )


def _format_list(items: Sequence[object]) -> str:
    return f"[ {', '.join(map(str, items))} ]"


def _block(head: str, lines: Sequence[str] | Iterator[str]) -> list[str]:
    return [f"{head} => {{", *(f"    {line}" for line in lines), "}"]


def _option_errors(geodns: NearestGateway) -> Iterator[tuple[str, str]]:
    if _HOST.fullmatch(geodns.host) is None:
        yield "--host", f"{geodns.host!r} is not a host name, such as api.example.org"
    yield from _nameserver_errors(geodns)
    yield from _site_errors(geodns)
    names = {site.name for site in geodns.sites}
    for text, name in geodns.networks.items():
        try:
            ip_network(text)
        except ValueError as error:
            yield "--network", str(error)
        if name not in names:
            yield "--network", f"{text}: there is no gateway {name!r}; there are {', '.join(sorted(names))}"
    if geodns.database is None and not geodns.networks:
        message = "name a GeoIP2 database with cities, or locate clients with --network NETWORK=GATEWAY"
        yield "--database", message
    for text in geodns.listen:
        if not _is_listen_address(text):
            yield "--listen", f"{text!r} is not an IP address, with a port if need be"
    for option, word in (("--database", geodns.database), ("--pool", geodns.pool)):
        if word is not None and re.search(r'["\\\s]', word):
            yield option, f"{word!r}: gdnsd takes no quotes, backslashes and spaces"


def _is_listen_address(text: str) -> bool:
    with suppress(ValueError):  # try the whole string first: the end of an IPv6 address looks like a port
        return bool(ip_address(text))
    with suppress(Unsafe, ValueError):
        return bool(ip_address(split_host_port(text)[0]))
    return False


def _nameserver_errors(geodns: NearestGateway) -> Iterator[tuple[str, str]]:
    if not geodns.nameservers:
        yield "--nameserver", "name the hosts on which gdnsd runs, best two: one --nameserver each"
    for server in geodns.nameservers:
        if _HOST.fullmatch(server.lower().rstrip(".")) is None:
            yield "--nameserver", f"{server!r} is not a host name, such as ns1.example.org"
        elif f".{server.lower().rstrip('.')}".endswith(f".{geodns.host}"):
            message = f"{server} lies below {geodns.host}, so nobody could find it; give it a name beside it"
            yield "--nameserver", message


def _site_errors(geodns: NearestGateway) -> Iterator[tuple[str, str]]:
    if not geodns.sites:
        yield "--gateway", "name each gateway, such as frankfurt=192.0.2.11@50.1,8.7"
    for name, times in Counter(site.name for site in geodns.sites).items():
        if times > 1:
            yield "--gateway", f"{name!r} is there {times} times"
    if geodns.database is not None:
        for site in geodns.sites:
            if site.location is None:
                message = f"add its latitude and longitude, such as {site.name}={site.addresses[0]}@50.1,8.7"
                yield "--gateway", f"{site.name!r} has no location: {message}"
