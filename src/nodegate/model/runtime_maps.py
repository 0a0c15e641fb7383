"""Names, keys and values of the runtime maps that the planner fills and HAProxy's rules read."""

from __future__ import annotations

from collections.abc import Iterable
from urllib.parse import quote

STANDBY = "standby"
"""The map of the pools that have nodes on standby (`nodegate.haproxy.config.backend.affinity`)."""

ISSUERS = "issuers"
"""The name of the HAProxy map that finds the node which issued a JWT. It maps `ISSUER/POOL` to that node's server."""

HOLDINGS = "holdings"
"""The map of the pools in which some nodes lack data that others have (`nodegate.haproxy.config.retries.history`)."""

SERVED = "served"
UNSERVED = "unserved"
"""The two values of the entry `POOL` in the HAProxy map `HOLDINGS`. It is `SERVED` while a node with all of the pool's
old data is up, and `UNSERVED` otherwise."""

HAS_HISTORY = "history"
HAS_STATE = "state"
"""Flags in the entry `SERVER/POOL` of the HAProxy map `HOLDINGS`. `HAS_HISTORY` means that the node has all of the
pool's old data. `HAS_STATE` means that its indexes of current state are complete."""

RECEIPTS_FALLBACK = ":receipts"
"""Forms the key `POOL:receipts` in the HAProxy map `HOLDINGS`. The entry names a fallback lane for receipts and logs.
That lane's nodes have all of them, but not the longest transaction index (`nodegate.haproxy.config.retries.pruned`)."""

FALLBACK_FIRST = ":fallback-first"
"""Forms the key `POOL:fallback-first` in the HAProxy map `HOLDINGS`. If the entry exists, calls try the fallback lane
for receipts (`RECEIPTS_FALLBACK`) first, even while a node with the longest transaction index is up."""

HIDES_PRUNING = ":hides-pruning"
"""Forms the key `POOL:hides-pruning` in the HAProxy map `HOLDINGS`. If the entry exists, a node of the pool returns
newer state instead of an error for state that it lacks."""

LONGER_INDEXES = ":longer-indexes"
"""Forms the key `POOL:longer-indexes` in the HAProxy map `HOLDINGS`. The entry has comma-separated node ids. These
nodes find older transactions by hash than the nodes that keep the most blocks do."""

UNSCREENED = "unscreened"
"""The map with the ids of the own nodes and providers in pools with third parties
(`nodegate.haproxy.config.backend.screening`)."""

METHOD_SERVERS = "="
"""Starts the keys `=POOL/METHOD` in the HAProxy map `SECRETS`. Such an entry lists the servers that offer the method.
It exists only if several of the pool's servers do not offer it."""

SECRETS = "provider_secrets"
"""The name of the HAProxy map that says how to reach each node and rewrite its requests. The key `NODE` has the fields
of `rewriting.Upstream`, and `NODE/HEADER` has a header's value. The map holds secrets, so support bundles skip its file
by this name."""

REWRITE_HOST_SUFFIX = ":0"
"""Appended to a node's id to form an internal Host header, which tells HAProxy's request-rewriting frontend which node
was chosen. It cannot collide with a real Host header, because no node has port 0."""

PLAIN = "plain"
UNVERIFIED = "unverified"
VERIFIED = "verified"
"""The names of the ways to connect to a node: without TLS, with TLS but no certificate check, and with verified TLS. A
pool with its own CA uses `verified:POOL`."""

WHOLE_PATH = "whole"
"""A rewrite mode in a node's entry of the HAProxy map `SECRETS`: the path of the node's URL replaces the whole request
path."""

HOST_ONLY = "host"
"""A rewrite mode in a node's entry of the HAProxy map `SECRETS`: only the Host header of requests is changed."""

_STRIP_FIELD = 7
"""The position of the rewrite mode, such as `WHOLE_PATH` or `HOST_ONLY`, among the `|`-separated fields of a node's
entry in the map `SECRETS`. It counts from 0, and must match `rewriting.Upstream.STRIP`."""

NO_NAME = "."

MAX_PATH_SEGMENTS = 8
"""The maximum number of leading segments that HAProxy can strip from a request's path before it prepends the path of
the node's URL."""

TERMS = ":terms"
QUOTA = ":quota"
"""Form two HAProxy map keys for a provider's node. `NODE/:terms` has the provider's limits, and `NODE/:quota` the call
count at which traffic to the node stops. The colon prevents collisions with the keys `NODE/HEADER`."""

VOLUNTEER = ":volunteer"
"""Forms the HAProxy map key `NODE/:volunteer`. The entry exists if a node with provider limits belongs to a third
party."""

GUARDED_POOL = ":pool"
"""Forms the HAProxy map key `NODE/:pool`, whose value is the pool of a provider's node. The entry exists only if that
pool has a policy, whose table of node errors then applies to the node's responses."""

NO_POLICY = "."
"""The placeholder for a policy's name in pools without a policy."""

MAX_ENTRY_BYTES = 7_000
"""The size limit of a map entry, which has to fit into one command on HAProxy's runtime socket."""

MASK_KEY = ":forms"
"""Forms the HAProxy map key `NODE/:forms`, whose value lists the secret strings to mask in the node's responses. The
colon prevents collisions with the keys `NODE/HEADER`."""


def is_host_only(value: str) -> bool:
    """Whether a value of the map `SECRETS` describes a node that needs only its own Host header."""
    return value.split("|")[_STRIP_FIELD : _STRIP_FIELD + 1] == [HOST_ONLY]


def mask_entries(node_id: str, forms: Iterable[str]) -> dict[str, str]:
    """Build the HAProxy map entry that masks a node's API key in its responses. `forms` are the strings to mask;
    without any, the result is empty.

    Pass the most important strings first. If the API key has thousands of characters, the later ones do not fit into
    the entry and are dropped."""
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
    """The key under which the HAProxy map `ISSUERS` lists the server of the node that issues JWTs as `issuer` in
    `pool`."""
    return f"{issuer}/{pool}"


WEBSOCKET_ENTRY = ":websocket"
"""Forms the HAProxy map key `NODE/:websocket`, for a node that has a separate URL for WebSockets."""


def header_key(node: str, header: str) -> str:
    """The key under which the HAProxy map `SECRETS` holds the value of one of a node's request headers."""
    return f"{node}/{header.lower()}"


def transport_name(*, tls: bool, verify: bool, pool: str | None, http2: bool) -> str:
    """A name for one combination of TLS and HTTP/2 options for connecting to nodes, such as `plain` or
    `verified:POOL:h2`. `pool` is the pool whose CA verifies certificates; None for the system's CAs."""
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
