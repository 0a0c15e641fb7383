"""Masks a node's key in its responses: providers repeat the URL or the credentials of a request in errors and
redirects.

The filter in `key_mask.lua` runs behind the frontend `providers`, so the cache, the relay and clients all get masked
responses. Only requests to nodes with a key pass through it.
"""

from __future__ import annotations

from nodegate.haproxy.config.language.conditions import cond, if_found, set_var
from nodegate.haproxy.config.language.lua import LuaProgram
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.variables import Var
from nodegate.model.runtime_maps import MASK_KEY

MASKED = ":masked"
"""The name suffix of the backends that mask a node's key in its responses."""

PROGRAM = LuaProgram("mask", ("guard/contract.lua", "config/providers/key_mask.lua"))

FILTER = words("filter", "lua.nodegate_key_mask")


def frontend_lines(secrets_map: str) -> tuple[Words, ...]:
    """Return the rules that look up the chosen node's API key, in all the encodings to mask in its response, and ask
    the node not to compress. If it compresses anyway, the key could not be masked, so HAProxy treats the response as a
    node failure."""
    keyed = if_found(Var.KEY_FORMS)
    coding = "res.hdr(content-encoding)"
    compressed = (*cond(coding, "-m", "found"), "!", *cond(coding, "-i", "-m", "str", "identity"))
    return (
        set_var(Var.KEY_FORMS, f"var({Var.NODE}),concat(/{MASK_KEY}),map_str({secrets_map})"),
        words("http-request", "set-header", "Accept-Encoding", "identity", "if", *keyed),
        words("http-response", "deny", "if", *keyed, *compressed),
    )
