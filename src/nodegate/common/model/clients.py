"""How clients are named. The guard decides who the client of a request is (`haproxy/guard/accounts.zig`).

A client id is an address (for IPv6, the first one of its /64), `key:NAME`, or `key:NAME/ADDRESS` for one user of a key.
"""

from __future__ import annotations

KEY_CLIENT_PREFIX = "key:"

ALL_POLICIES = "*"
"""Stands for the policy in the account of a key that has one rate limit for all pools."""

DEFAULT_MAX_CONCURRENT = 2000
"""A client's requests in flight, unless its policy sets a limit."""

MAX_SESSION_ADDRESSES = 100
"""A key with more addresses within a minute has many users, who get consistency by address."""

MAX_CLIENT_ID_BYTES = 112
"""The prefix, a name of 64 characters, a slash and an IPv6 address."""


def is_key_client(client: str) -> bool:
    return client.startswith(KEY_CLIENT_PREFIX)


def without_address(client: str) -> str:
    """`key:NAME` for a user of that key; other ids are returned unchanged."""
    return client.partition("/")[0]


MIN_VALID_SURPLUS = 20
"""A client is mostly valid if it has at least this many more admitted requests than refused ones within a minute."""
