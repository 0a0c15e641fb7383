"""The client's identity: its address behind trusted proxies, its network's rule, and its API key."""

from __future__ import annotations

import hmac
import ipaddress
import re
from collections.abc import Sequence

from guard.reference.refusal import Refusal
from nodegate.base.net.addresses import limit_key_of
from nodegate.policy.compiler.dry_run import Client
from nodegate.policy.quorum import is_comparable
from nodegate.policy.values import KEY_HEADER, UNLISTED, Method, Policy, key_hash

Address = ipaddress.IPv4Address | ipaddress.IPv6Address

MAX_HOPS = 4
"""The maximum number of trusted proxies in one X-Forwarded-For, as in HAProxy."""

_BROWSER_HEADERS = frozenset({"origin", "sec-fetch-site"})
_PROXY_HEADERS = frozenset({
    "forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip", "cf-connecting-ip",
    "true-client-ip", "x-client-ip", "cdn-loop",
})  # fmt: skip

_IPV4 = re.compile(r"([0-9]{1,20}(?:\.[0-9]{1,20}){3})(?::([0-9]{1,20}))?")
_IN_BRACKETS = re.compile(r"^\[(.*)\]$")


def identify(
    policy: Policy, peer: str | None, headers: Sequence[tuple[str, bytes]], *, keyless: bool = False
) -> Client:
    """The client behind `peer`. `keyless` requests need no key. Raises Refusal for its network or its key."""
    address = None
    trusted = False
    if peer is not None:
        forwarded = [value for name, value in headers if name.lower() == "x-forwarded-for"]
        address = client_address(ipaddress.ip_address(peer), forwarded, policy.client.trusted_proxies)
        trusted = standing(policy, address) == "trusted"
    values = [value for name, value in headers if name.lower() == KEY_HEADER]
    key = None if keyless and not values else _key(policy, values)
    return Client(
        address=str(address) if address is not None else None,
        counted_as=limit_key_of(str(address)) if address is not None else None,
        trusted=trusted,
        key=key,
    )


def policy_for(
    policy: Policy, client: Client, peer: str | None, headers: Sequence[tuple[str, bytes]]
) -> Policy:
    """The policy as it holds for this client: without restrictions, if it may call restricted methods."""
    names = {name.lower() for name, _ in headers}
    local = not names & _PROXY_HEADERS and (
        peer is None
        or (_within(peer, policy.client.local) and not _within(peer, policy.client.trusted_proxies))
    )
    if client.key is None and (names & _BROWSER_HEADERS or not (client.trusted or local)):
        return policy
    of_key = policy.keys[client.key].quorum if client.key is not None else 1

    def for_client(name: str, method: Method) -> Method:
        quorum = max(method.quorum, of_key if is_comparable(name, method) else 1)
        return method.model_copy(update={"restricted": False, "quorum": quorum})

    methods = {name: for_client(name, method) for name, method in policy.methods.items()}
    return policy.model_copy(update={"methods": methods, "unlisted": for_client(UNLISTED, policy.unlisted)})


def _within(peer: str, networks: Sequence[str]) -> bool:
    return any(_plain(ipaddress.ip_address(peer)) in ipaddress.ip_network(text) for text in networks)


def standing(policy: Policy, address: Address) -> str:
    """`trusted`, `allowed` or `open`. The most specific network decides. Raises Refusal."""
    found = ""
    longest = -1
    for word, texts in policy.client.networks.items():
        for network in map(ipaddress.ip_network, texts):
            if address in network and network.prefixlen > longest:
                found = word
                longest = network.prefixlen
    if found == "denied":
        raise Refusal("network-denied")
    if not found and policy.client.allowed:
        raise Refusal("network-not-allowed")
    return found or "open"


def client_address(peer: Address, forwarded: Sequence[bytes], proxies: Sequence[str]) -> Address:
    """Walk X-Forwarded-For from the right while the last hop is a trusted proxy. An invalid
    address ends the walk: the last trusted hop is then the client."""
    networks = [ipaddress.ip_network(text) for text in proxies]
    hops = [part.strip() for value in forwarded for part in value.split(b",")]
    address = _plain(peer)
    for hop in list(reversed(hops))[:MAX_HOPS]:
        if not any(address in network for network in networks):
            break
        parsed = _parsed(hop)
        if parsed is None:
            break
        address = _plain(parsed)
    return address


def _parsed(hop: bytes) -> Address | None:
    """The address that a proxy names, as HAProxy reads it: an IPv4 address may have a port and leading zeros, an IPv6
    address may stand in brackets and has no zone. None for anything else."""
    text = hop.decode("latin-1")
    if (found := _IPV4.fullmatch(text)) is not None:
        parts = [int(part) for part in found.group(1).split(".")]
        fits = all(part <= 255 for part in parts) and int(found.group(2) or 0) <= 65_535
        return ipaddress.IPv4Address(bytes(parts)) if fits else None
    try:
        return ipaddress.IPv6Address(_IN_BRACKETS.sub(r"\1", text)) if "%" not in text else None
    except ValueError:
        return None


def _plain(address: Address) -> Address:
    """An IPv4 address that came through an IPv6 socket is that IPv4 address."""
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return mapped or address


def _key(policy: Policy, values: Sequence[bytes]) -> str | None:
    if not values:
        if policy.client.key_required:
            raise Refusal("key-required")
        return None
    if len(values) > 1:
        raise Refusal("header-repeated", KEY_HEADER)
    digest = key_hash(values[0])
    found = None
    for name, key in policy.keys.items():
        if hmac.compare_digest(key.hash, digest) and not key.disabled:
            found = name
    if found is None:
        raise Refusal("key-unknown")
    return found
