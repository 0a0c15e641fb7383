"""W3C Trace Context in pools without a policy. In all others the guard finds the trace id (`guard/trace.zig`).

Own nodes get `traceparent` and `tracestate` like any other header of the client; `providers.rewriting` removes them.
"""

from __future__ import annotations

from nodegate.haproxy.config.language.conditions import cond, set_var
from nodegate.haproxy.config.language.syntax import Words
from nodegate.haproxy.contract.variables import Var

_LAYOUT = "^[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}(-.*)?$"
"""`VERSION-TRACE_ID-PARENT_ID-FLAGS`; later versions may append fields."""

_INVALID = "^(ff|00.{54}|..-0{32}|.{35}-0{16})"
"""The reserved version, version 00 with further fields, and ids of zeros."""


def trace_line() -> Words:
    """Keep the trace id for the access log, if the request has exactly one `traceparent` and that is valid."""
    header = "req.fhdr(traceparent)"
    return set_var(
        Var.TRACE,
        f"{header},bytes(3,32)",
        *cond(header, "-m", "reg", _LAYOUT),
        "!",
        *cond(header, "-m", "reg", _INVALID),
        *cond("req.fhdr_cnt(traceparent)", "eq", 1),
    )
