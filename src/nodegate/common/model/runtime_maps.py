"""Names, keys and values of the runtime maps that the planner fills and HAProxy's rules read."""

from __future__ import annotations

from collections.abc import Iterable
from urllib.parse import quote

STANDBY = "standby"
"""The map of the pools that have nodes on standby (`nodegate.haproxy.config.backend.affinity`)."""

ISSUERS = "issuers"
"""The map from a token's issuer name and pool to the server."""

HOLDINGS = "holdings"
"""The map of the pools in which some nodes lack data that others have (`nodegate.haproxy.config.retries.history`)."""

SERVED = "served"
UNSERVED = "unserved"
"""The values of the key `POOL` in the map `HOLDINGS`: whether a node with all of the pool's history is up."""

HAS_HISTORY = "history"
HAS_STATE = "state"
"""The words in the value of the key `SERVER/POOL` in the map `HOLDINGS`: the node has all of the pool's history, or
complete indexes of current state."""

RECEIPTS_FALLBACK = ":receipts"
"""Suffix of the key `POOL` in the map `HOLDINGS`. The value is a lane whose nodes have all receipts and logs, but not
the longest index of transactions (`nodegate.haproxy.config.retries.pruned`)."""

FALLBACK_FIRST = ":fallback-first"
"""Suffix of the key `POOL` in the map `HOLDINGS`. The entry exists if calls start in the `RECEIPTS_FALLBACK` lane even
while a node with the longest transaction index is up."""

LONGER_INDEXES = ":longer-indexes"
"""Suffix of the key `POOL` in the map `HOLDINGS`. The value has the ids of nodes that find older transactions than the
nodes with the most blocks, separated by commas."""

UNSCREENED = "unscreened"
"""The map with the ids of the own nodes and providers in pools with third parties
(`nodegate.haproxy.config.backend.screening`)."""

METHOD_SERVERS = "="
"""Key prefix in the map `SECRETS`: `=POOL/METHOD` lists the servers that serve a method which several others do not."""

SECRETS = "provider_secrets"
"""The map with each node's upstream settings by id (`Upstream`), and its headers by `header_key`. It holds secrets, so
support bundles skip it by file name."""

REWRITE_HOST_SUFFIX = ":0"
"""Suffix of the node id in the Host header for the rewriting frontend. No node has port 0, so it cannot collide."""

PLAIN = "plain"
UNVERIFIED = "unverified"
VERIFIED = "verified"
"""Transports to nodes; a pool with its own CA uses `verified:POOL`."""

WHOLE_PATH = "whole"
"""A value in a node's entry of the map `SECRETS`: the node's path replaces the whole request path."""

HOST_ONLY = "host"
"""A value in a node's entry of the map `SECRETS`: the node needs only its own Host header."""

_STRIP_FIELD = 7
"""The index of the field that has `WHOLE_PATH` or `HOST_ONLY` (`rewriting.Upstream.STRIP`)."""

NO_NAME = "."

MAX_PATH_SEGMENTS = 8
"""The maximum number of leading path segments that the rewriting frontend strips before it adds a node's own path."""

TERMS = ":terms"
QUOTA = ":quota"
"""Key suffixes after `NODE/`: the provider's terms, and the call count at which traffic stops. The colon keeps them
from colliding with header names."""

VOLUNTEER = ":volunteer"
"""Key suffix after `NODE/`: the entry marks a third party's node that has limits."""

GUARDED_POOL = ":pool"
"""Key suffix after `NODE/`: the pool of a provider's node, if it has a policy whose error table applies."""

NO_POLICY = "."
"""The placeholder for a policy's name in pools without a policy."""

MAX_ENTRY_BYTES = 7_000
"""The size limit of a map entry, which has to fit into one command on HAProxy's runtime socket."""

MASK_KEY = ":forms"
"""Key suffix after `NODE/`: the strings to mask in the node's responses. The colon keeps it from colliding with a
header name."""


def is_host_only(value: str) -> bool:
    """Whether a value of the map `SECRETS` describes a node that needs only its own Host header."""
    return value.split("|")[_STRIP_FIELD : _STRIP_FIELD + 1] == [HOST_ONLY]


def mask_entries(node_id: str, forms: Iterable[str]) -> dict[str, str]:
    """The map entry that masks `forms` in the node's responses; empty without forms. Pass them in order of importance:
    for a key with thousands of characters, the last ones do not fit."""
    kept = []
    size = 0
    for form in forms:
        length = len(quote(form)) + 1
        if size + length <= MAX_ENTRY_BYTES:
            kept.append(form)
            size += length
    value = ",".join(map(quote, sorted(kept, key=len, reverse=True)))
    if not value:
        return {}
    return {f"{node_id}/{MASK_KEY}": value}


def issuer_key(issuer: str, pool: str) -> str:
    """The key of a node's server in the map of issuers."""
    return f"{issuer}/{pool}"


WEBSOCKET_ENTRY = ":websocket"
"""Key suffix after `NODE/`: the node's separate WebSocket URL."""


def header_key(node: str, header: str) -> str:
    """The key of a node's header in the map."""
    return f"{node}/{header.lower()}"


def transport_name(*, tls: bool, verify: bool, pool: str | None, http2: bool) -> str:
    """The name of a transport; `pool` is the pool whose CA applies, None for the system's CAs."""
    if not tls:
        name = PLAIN
    elif not verify:
        name = UNVERIFIED
    elif pool is None:
        name = VERIFIED
    else:
        name = f"{VERIFIED}:{pool}"
    if http2:
        return f"{name}:h2"
    return name
