"""How clients are named. The guard decides who the client of a request is (`haproxy/guard/accounts.zig`).

A client id is an address (for IPv6, the first one of its /64), `key:NAME`, or `key:NAME/ADDRESS` for one user of a key.
"""

from __future__ import annotations

CREDENTIAL_WORDS = ("cookie", "auth", "key", "token", "secret", "session", "jwt", "oidc", "password", "cert")
"""Substrings that identify a header with credentials by its name, including headers that a proxy in front of the
gateway adds."""

ADDRESS_WORDS = ("ip", "addr", "cf-", "forwarded", "remote-", "viewer-")
"""The name of each of the `ADDRESS_HEADERS` contains one of these, which is quicker to test."""

ADDRESS_HEADERS = "(ip|ipv[46]|addr|address|forwarded|forwarded-for|remote-host)$|^cf-|-viewer-|geoip|-ip-"
"""A regular expression for the headers in which proxies report the client's address, such as `True-Client-IP`, or the
location that they derive from it."""

KEY_CLIENT_PREFIX = "key:"

ALL_POLICIES = "*"
"""Stands in for the policy's name in the id of a rate limit counter, if the counter belongs to an API key that has one
limit for all pools."""

DEFAULT_MAX_CONCURRENT = 2000
"""The limit on a client's requests in flight, unless its policy sets one."""

MAX_SESSION_ADDRESSES = 100
"""An API key that is used from more addresses than this within a minute is assumed to be shared by many users. The
gateway then keeps reads consistent for each address separately, instead of for the key as a whole."""

MAX_CLIENT_ID_BYTES = 112
"""The length limit of a client id: room for `key:`, a name of 64 characters, a slash and an IPv6 address."""


def is_key_client(client: str) -> bool:
    return client.startswith(KEY_CLIENT_PREFIX)


def without_address(client: str) -> str:
    """The id `key:NAME` for a client id `key:NAME/ADDRESS`; other ids are returned unchanged."""
    return client.partition("/")[0]


MIN_VALID_SURPLUS = 20
"""A client is not banned for malformed requests if it also sends enough valid ones: within a minute, its admitted
requests must outnumber its refused ones by this much."""
