"""The access log's fields for a call in a pool without a policy. In all other pools the guard supplies them."""

from __future__ import annotations

from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, set_var, set_var_fmt
from nodegate.haproxy.config.language.syntax import Words
from nodegate.haproxy.contract.variables import Var

UNKNOWN_CALL = '"key":"-","method":"-","class":"-","lane":"-","cost":0'
"""The access log's fields, as JSON, for a call whose API key, method, class and lane are unknown."""

_TRACEPARENT = "^[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}(-.*)?$"
"""W3C Trace Context: `VERSION-TRACE_ID-PARENT_ID-FLAGS`. Later versions may append fields."""

_INVALID_TRACEPARENT = "^(ff|00.{54}|..-0{32}|.{35}-0{16})"
"""A regular expression for well-formed but invalid `traceparent` headers: the reserved version, version 00 with further
fields, and ids of zeros."""


def call_fields(trace: str | None = None) -> str:
    """Return the access log's fields for a call as a log-format string, with the trace id from the sample `trace`. The
    method comes from the client, so it is escaped; `+M` writes `-` if there is none."""
    fields = f'"method":"%{{+M}}[var({Var.METHOD}),json(utf8s)]"'
    if trace is not None:
        fields += f',"trace":"%[{trace}]"'
    return UNKNOWN_CALL.replace('"method":"-"', fields)


def trace_line(gateway: GatewaySpec) -> Words:
    """Return the rule that saves the trace id for the access log, if the request has exactly one valid `traceparent`.

    The header is validated as in `guard/validation/trace.zig`. The id normally goes to its own variable. But if any
    other pool has a policy, the shared log format takes the method and trace id from `txn.decision`, which the guard
    fills for those pools. The rule then writes both fields there.
    """
    header = "req.fhdr(traceparent)"
    trace_id = f"{header},bytes(3,32)"
    is_valid = (
        *cond(header, "-m", "reg", _TRACEPARENT),
        "!",
        *cond(header, "-m", "reg", _INVALID_TRACEPARENT),
        *cond("req.fhdr_cnt(traceparent)", "eq", 1),
    )
    if gateway.policies:
        return set_var_fmt(Var.DECISION, call_fields(trace_id), *is_valid)
    return set_var(Var.TRACE, trace_id, *is_valid)
