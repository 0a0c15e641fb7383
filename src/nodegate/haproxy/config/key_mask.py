"""Masks a node's key in its responses: providers repeat the URL or the credentials of a request in errors and redirects.

The filter in `key_mask.lua` runs behind the frontend `providers`, so the cache, the relay and clients all get masked responses.
Only requests to nodes with a key pass through it.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from hashlib import sha256
from importlib import resources
from urllib.parse import quote

from nodegate.haproxy.config.conditions import cond, if_found, set_var
from nodegate.haproxy.config.syntax import Words, words
from nodegate.haproxy.config.variables import Var

MASKED = ":masked"
"""The suffix of the backends that have the filter."""

FILTER = words("filter", "lua.nodegate_key_mask")

MAX_ENTRY_BYTES = 7_000
"""A map entry has to fit into one command on the runtime socket."""

_FORMS = ":forms"
"""After a node's id and a slash, the map key of the strings to mask. No header has such a name."""


def map_entries(node_id: str, forms: Iterable[str]) -> dict[str, str]:
    """The map entry that has `forms` masked in the node's responses; none without forms. `forms` come in order of importance:
    of a key with thousands of characters, the last ones do not fit."""
    kept, size = [], 0
    for form in forms:
        length = len(quote(form)) + 1
        if size + length <= MAX_ENTRY_BYTES:
            kept.append(form)
            size += length
    value = ",".join(map(quote, sorted(kept, key=len, reverse=True)))
    return {f"{node_id}/{_FORMS}": value} if value else {}


def frontend_lines(secrets_map: str) -> tuple[Words, ...]:
    """Look up what to mask for `txn.node`, and keep its responses readable. One that is compressed all the same counts as no
    response, as it does for probes."""
    keyed, coding = if_found(Var.KEY_FORMS), "res.hdr(content-encoding)"
    compressed = (*cond(coding, "-m", "found"), "!", *cond(coding, "-i", "-m", "str", "identity"))
    return (
        set_var(Var.KEY_FORMS, f"var({Var.NODE}),concat(/{_FORMS}),map_str({secrets_map})"),
        words("http-request", "set-header", "Accept-Encoding", "identity", "if", *keyed),
        words("http-response", "deny", "if", *keyed, *compressed),
    )


@cache
def source() -> str:
    """The filter's Lua source."""
    return (resources.files("nodegate.haproxy.config") / "key_mask.lua").read_text(encoding="utf-8")


@cache
def file_name() -> str:
    """The name of the filter's file beside the configuration. Its digest makes an upgrade reload HAProxy."""
    return f"mask-{sha256(source().encode()).hexdigest()[:12]}.lua"
