"""The client's address behind proxies: from the PROXY protocol, or from a trusted proxy's header. It also exempts
suspected proxies from bans: private addresses that send most of the traffic, but are not configured as proxies
(`nodegate.daemon.dominant_client`)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import StrEnum

from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, set_var
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.paths import map_reference
from nodegate.haproxy.contract.variables import Var
from nodegate.settings.sections import GatewaySettings

TRUSTED_PROXIES = "trusted-proxies"
PROXY_PROTOCOL = "proxy-protocol"
DOMINANT_CLIENT = "dominant-client"
"""The name of the map of addresses that may be unconfigured proxies, and so are not banned automatically.
`nodegate doctor` reads its file."""

MAX_HOPS = 4
"""The most proxy hops that are followed back in X-Forwarded-For or its configured replacement. The guard has the same
limit."""

UNMAPPED = r'regsub("^::ffff:([0-9.]+)$","\1")'
"""The converter that turns an IPv4-mapped IPv6 address (`::ffff:192.0.2.1`) into that IPv4 address, as a string."""

HAS_PROXY_HEADERS = cond("req.hdr_names", "-m", "sub", "forwarded", "x-real-ip")
"""The condition that a request has a header that proxies add, such as X-Forwarded-For."""


class Mark(StrEnum):
    """How an address is classified in HAProxy's maps of configured and suspected proxies."""

    PROXY = "proxy"
    UNDECIDED = "undecided"
    """There are too few requests so far to decide whether the address is a proxy."""


def ipv4_lookalikes(listed: Iterable[str]) -> dict[str, str]:
    """Return the map entries that keep IPv6 addresses from matching the IPv4 networks in `listed`.

    If no IPv6 network matches, HAProxy looks up the IPv4 address embedded in a 6to4 (RFC 3056) or IPv4-compatible (RFC
    4291) address. So without these entries, `2002:c000:201::` would pass for `192.0.2.1`.
    """
    if not any("." in network for network in listed):
        return {}
    return dict.fromkeys(("2002::/16", "::/96"), "open")


def map_entries(gateway: GatewaySpec) -> dict[str, dict[str, str]]:
    options = gateway.settings.gateway
    listed = {TRUSTED_PROXIES: options.trusted_proxies, PROXY_PROTOCOL: options.proxy_protocol}
    maps = {
        name: {**ipv4_lookalikes(networks), **dict.fromkeys(networks, Mark.PROXY.value)}
        for name, networks in listed.items()
        if networks
    }
    if gateway.policies:
        maps[DOMINANT_CLIENT] = dict(gateway.dominant_client)
    return maps


def _is_marked(address: str, name: str, *marks: Mark) -> Words:
    return cond(f"{address},map_ip({map_reference(name)})", "-m", "str", *marks)


def is_trusted_proxy(address: str) -> Words:
    """The condition that the sample `address` is in `gateway.trusted_proxies`, which must not be empty."""
    return _is_marked(address, TRUSTED_PROXIES, Mark.PROXY)


def speaks_proxy_protocol() -> Words:
    """Return the condition that the connection's source is in one of the networks that must send a PROXY header. Use it
    only if the setting `gateway.proxy_protocol` lists any."""
    return _is_marked("src", PROXY_PROTOCOL, Mark.PROXY)


def proxy_protocol_lines(options: GatewaySettings) -> tuple[Words, ...]:
    """Require a PROXY protocol header from the networks in `gateway.proxy_protocol`. From any other address, HAProxy
    rejects such a header as invalid HTTP or TLS."""
    if not options.proxy_protocol:
        return ()
    return (words("tcp-request", "connection", "expect-proxy", "layer4", "if", *speaks_proxy_protocol()),)


def connection_rule(options: GatewaySettings) -> Words:
    """Return the earliest HAProxy rule set that sees the client's address. With the PROXY protocol this is
    `tcp-request session`, which runs only after the TLS handshake."""
    if options.proxy_protocol:
        return ("tcp-request", "session")
    return ("tcp-request", "connection")


def header_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that replace a request's source address with the client address that trusted proxies report, so
    that all later rules and the guard see the real client. They also save the reported X-Forwarded-Proto.

    HAProxy reads X-Forwarded-For, or its configured replacement, from right to left. It stops at the first address that
    is not a trusted proxy, or before an invalid entry.
    """
    options = gateway.settings.gateway
    if not options.trusted_proxies:
        return
    name = options.client_header.lower()
    proxied = is_trusted_proxy("src")
    if gateway.policies:
        yield mark_proxied(*proxied)
    scheme = "req.hdr(x-forwarded-proto,1),lower"
    yield set_var(Var.REPORTED_PROTO, scheme, *cond(scheme, "-m", "str", "http", "https"), *proxied)
    # Discard the entries of X-Forwarded-For (or its replacement) up to the last quotation mark. HAProxy does not split
    # at commas after an open quote, so a client could otherwise hide the addresses that proxies append.
    quoted = cond(f"req.fhdr({name})", "-m", "sub", '"')
    yield words(
        "http-request", "replace-header", name, '^.*"[^,]*(.*)$', r"unknown\1", "if", *quoted, *proxied
    )
    valid: Words = ()
    for hop in range(1, MAX_HOPS + 1):
        entry = f"req.hdr_ip({name},-{hop})"
        valid += cond(entry, "-m", "found")
        yield words("http-request", "set-src", entry, "if", *proxied, *valid)
    yield set_var(Var.CLIENT, f"src,concat(),{UNMAPPED}")


def may_be_banned(gateway: GatewaySpec) -> Words:
    """Return the condition that the client's address is neither a trusted nor a suspected proxy. Banning a proxy would
    ban everybody behind it."""
    client = f"var({gateway.client})"
    condition = ("!", *_is_marked(client, DOMINANT_CLIENT, *Mark))
    if gateway.settings.gateway.trusted_proxies:
        condition += ("!", *is_trusted_proxy(client))
    return condition


def mark_proxied(*when: str) -> Words:
    """Return the rule that marks a request as proxied, by adding `Via`. The guard denies a request with that header the
    methods that are restricted to local clients, even if it comes from a loopback address."""
    return words("http-request", "add-header", "Via", "1.1 nodegate", "if", *when)
