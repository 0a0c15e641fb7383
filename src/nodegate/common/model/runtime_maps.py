"""Names, keys and values of the runtime maps that the planner fills and HAProxy's rules read."""

from __future__ import annotations

from collections.abc import Iterable
from urllib.parse import quote

STANDBY = "standby"
"""The pools that have nodes on standby (`nodegate.haproxy.config.backend.affinity`)."""

ISSUERS = "issuers"
"""The map of servers by the name that their nodes have in tokens, and their pool."""

SECRETS = "provider_secrets"
"""The map of the nodes by their ids (`Upstream`), and of their headers by `header_key`. Its file has a name that no
bundle for a bug report takes in."""

CALLED = ":0"
"""Stands behind the node's id in the Host header that brings it here. No node has port 0, so no server of another node has
that name."""

PLAIN, UNVERIFIED, VERIFIED = "plain", "unverified", "verified"
"""Ways to speak to nodes; those of a pool with authorities of its own are called `verified:POOL`."""

WHOLE = "whole"
"""The node's path takes the place of the one that came."""

NO_NAME = "."

DEEPEST = 8
"""Segments that the path of a pool's other nodes may have."""

TERMS, QUOTA = ":terms", ":quota"
"""Behind a node's id and a slash they are the keys of its terms, and of the count up to which it gets calls. No header has such
a name."""

NO_POLICY = "."
"""In the place of a policy's name, for pools without one."""

MAX_ENTRY_BYTES = 7_000
"""A map entry has to fit into one command on the runtime socket."""

MASK_KEY = ":forms"
"""After a node's id and a slash, the map key of the strings to mask. No header has such a name."""


def mask_entries(node_id: str, forms: Iterable[str]) -> dict[str, str]:
    """The map entry that has `forms` masked in the node's responses; none without forms. `forms` come in order of importance:
    of a key with thousands of characters, the last ones do not fit."""
    kept, size = [], 0
    for form in forms:
        length = len(quote(form)) + 1
        if size + length <= MAX_ENTRY_BYTES:
            kept.append(form)
            size += length
    value = ",".join(map(quote, sorted(kept, key=len, reverse=True)))
    return {f"{node_id}/{MASK_KEY}": value} if value else {}


def issuer_key(issuer: str, pool: str) -> str:
    """The key of a node's server in the map of issuers."""
    return f"{issuer}/{pool}"


def header_key(node: str, header: str) -> str:
    """The key of a node's header in the map."""
    return f"{node}/{header.lower()}"


def way(*, tls: bool, verify: bool, pool: str | None, http2: bool) -> str:
    """How nodes are spoken to; `pool` is the one whose own authorities count, None for the system's."""
    name = (
        PLAIN if not tls else UNVERIFIED if not verify else VERIFIED if pool is None else f"{VERIFIED}:{pool}"
    )
    return f"{name}:h2" if http2 else name
