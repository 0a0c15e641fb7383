"""Refused requests: count the refusal, ban the client if it reaches the threshold, and send the error response."""

from __future__ import annotations

from nodegate.haproxy.config.backend import error_responses
from nodegate.haproxy.config.firewall import bans, own_usage
from nodegate.haproxy.config.firewall.counters import RULES, TRACK_LONG, TRACK_RULE, TRACK_SHORT
from nodegate.haproxy.config.firewall.policies import MESSAGES, EnforcedPolicy
from nodegate.haproxy.config.frontend.health import empty_get_lines
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    cond,
    from_guard,
    if_clause,
    if_equals,
    if_found,
    if_outcome,
    set_var,
    set_var_fmt,
    unless_found,
)
from nodegate.haproxy.config.language.responses import JSON, UNCACHED, return_action
from nodegate.haproxy.config.language.syntax import Backend, Line, Words, words
from nodegate.haproxy.contract import errors
from nodegate.haproxy.contract.decision import BATCH_ID, NO_ID, Outcome, RefusalField
from nodegate.haproxy.contract.limits import OVER_LIMIT_RULE
from nodegate.haproxy.contract.paths import map_reference
from nodegate.haproxy.contract.variables import Var
from nodegate.model.refusals import LIMIT_EXCEEDED, SERVER_ERROR

STATUSES = (400, 401, 403, 404, 405, 408, 411, 413, 414, 415, 429, 431)
"""The HTTP statuses of refusals."""


def refusals_name(policy: str) -> str:
    return f"refusals:{policy}"


def refusals(gateway: GatewaySpec) -> tuple[Backend, ...]:
    return tuple(
        Backend(name=refusals_name(policy.name), lines=_refusal_lines(gateway, policy))
        for policy in gateway.policies
    )


def _refusal_lines(gateway: GatewaySpec, policy: EnforcedPolicy) -> tuple[Words, ...]:
    refused = if_outcome(Outcome.REFUSED)
    by_guard = if_found(Var.BY_GUARD)
    by_rule = unless_found(Var.BY_GUARD)
    is_charged = (*by_guard, "!", *if_equals(Var.RULE, OVER_LIMIT_RULE))
    return (
        *_preflight(policy),
        *bans.key_lines(),
        *own_usage.lines(gateway, policy),
        set_var(Var.BY_GUARD, "bool(true)", *refused, *unless_found(Var.RULE)),
        set_var(Var.STATUS, f"{_field(RefusalField.STATUS)},add(0)", *by_guard),
        set_var(Var.CODE, _field(RefusalField.CODE), *by_guard),
        set_var(Var.REASON, from_guard("reason"), *by_guard),
        set_var(Var.RULE, _field(RefusalField.RULE), *by_guard),
        *(empty_get_lines() if policy.style is errors.Style.JSON_RPC else ()),
        # If HAProxy has refused the request instead of the guard, as for a rate limit, a map supplies
        # `STATUS|RETRY_AFTER|MESSAGE`.
        set_var(Var.REASON, f"var({Var.RULE}),map_str({map_reference(MESSAGES)})", *by_rule),
        set_var(Var.STATUS, f"var({Var.REASON}),field(1,|),add(0)", *by_rule),
        set_var(Var.RETRY, f"var({Var.REASON}),field(2,|)", *by_rule),
        set_var(Var.REASON, f"var({Var.REASON}),field(3,|)", *by_rule),
        set_var(Var.RULE, "str(policy)", *unless_found(Var.RULE)),
        set_var(Var.REASON, "str(the gateway could not validate the request)", *unless_found(Var.REASON)),
        *bans.retry_after_lines(gateway),
        set_var(Var.VERDICT, "str(refused)"),
        # A Lua service responds to a refused batch. HAProxy treats it like a node, so the log would say "served"
        # without this rule.
        words(
            "http-after-response", f"set-var({Var.VERDICT})", "str(refused)", "if", *if_equals(Var.ID, "[")
        ),
        words(
            "http-request",
            f"track-sc{TRACK_RULE}",
            f"str({policy.name}/),concat(,{Var.RULE})",
            "table",
            RULES,
        ),
        words("http-request", f"sc-inc-gpc0({TRACK_RULE})"),
        # Charge the client for the refusal. Clients that are exempt from limits track no counters, and pay nothing.
        *(
            words("http-request", f"sc-add-gpc(0,{tracked})", policy.refused_units, "if", *is_charged)
            for tracked in (TRACK_SHORT, TRACK_LONG)
        ),
        *bans.strike_lines(gateway, policy),
        *_response_lines(gateway, policy),
    )


def _response_lines(gateway: GatewaySpec, policy: EnforcedPolicy) -> tuple[Words, ...]:
    if any(gateway.guarded.names.get(pool) == policy.name for pool in gateway.grpc):
        return _grpc_responses()
    if policy.style is errors.Style.JSON_RPC:
        return _rpc_responses()
    return _responses(policy.style)


def _responses(style: errors.Style) -> tuple[Words, ...]:
    """Return the rules that send a refusal: one for each HTTP status, with 503 as the fallback."""
    return (
        *(
            _response(
                style,
                status,
                errors.body(style, status, _MESSAGE),
                *cond(f"var({Var.STATUS})", "eq", status),
            )
            for status in STATUSES
        ),
        _response(style, 503, errors.body(style, 503, _MESSAGE)),
    )


def _rpc_responses() -> tuple[Words, ...]:
    """Return the rules that send a JSON-RPC refusal: one error with the call's id, or one per call if a whole batch is
    refused.

    If only some calls of a batch are refused, these rules see each as a request of its own, because the relay splits
    the batch (`nodegate.relay.requests.batches.splitting`).
    """
    style = errors.Style.JSON_RPC
    error = errors.rpc_error(f"%[var({Var.CODE})]", _MESSAGE)
    is_batch = if_equals(Var.ID, BATCH_ID)
    no_id = if_equals(Var.ID, NO_ID)
    text = Line(f'{{"jsonrpc":"2.0","id":%[var({Var.ID})],"error":%[var({Var.ERROR})]}}')
    return (
        set_var(
            Var.CODE,
            f"int({LIMIT_EXCEEDED})",
            *unless_found(Var.CODE),
            *cond(f"var({Var.STATUS})", "eq", 429),
        ),
        set_var(Var.CODE, f"int({SERVER_ERROR})", *unless_found(Var.CODE)),
        set_var(Var.ID, f"{from_guard('id')},{error_responses.ESCAPE_DEL}"),
        set_var_fmt(Var.ERROR, error),
        words("http-request", "use-service", "lua.nodegate_errors", "if", *is_batch),
        words("http-request", *return_action(200, _RULE_HEADER), "if", *no_id),
        *(
            _response(style, status, text, *cond(f"var({Var.STATUS})", "eq", status))
            for status in (200, *STATUSES)
        ),
        _response(style, 503, text),
    )


def _grpc_responses() -> tuple[Words, ...]:
    """Return the rules that send a gRPC refusal: a trailers-only response with a gRPC status."""
    codes = errors.GRPC_CODES
    headers = {
        "grpc-status": f"%[var({Var.CODE})]",
        "grpc-message": f"%[var({Var.ERROR}),url_enc]",
        "X-Nodegate-Rule": f"%[var({Var.RULE})]",
    }
    response = ("http-request", *return_action(200, headers))
    pushback = ("hdr", "grpc-retry-pushback-ms", f"%[var({Var.RETRY},1),mul(1000)]")
    return (
        set_var(Var.CODE, f"int({codes[503]})"),
        *(
            set_var(Var.CODE, f"int({codes[status]})", *cond(f"var({Var.STATUS})", "eq", status))
            for status in STATUSES
        ),
        set_var_fmt(Var.ERROR, f"%[var({Var.REASON})] (rule %[var({Var.RULE})])"),
        words(*response, *pushback, "if", *cond(f"var({Var.CODE})", "eq", codes[429])),
        words(*response),
    )


def _field(field: RefusalField) -> str:
    return f"var({Var.DECISION}),field({field},|)"


_RULE_HEADER = {"X-Nodegate-Rule": f"%[var({Var.RULE})]"}
_MESSAGE = f"%[var({Var.REASON}),json(utf8s)] (rule %[var({Var.RULE}),json(utf8s)])"


def _response(style: errors.Style, status: int, text: str, *when: str) -> Words:
    headers = UNCACHED | _RULE_HEADER
    if status in {429, 503}:
        headers["Retry-After"] = errors.retry_after(style, f"%[var({Var.RETRY},1)]")
    return words("http-request", *return_action(status, headers, JSON, "lf-string", text), *if_clause(when))


_GATEWAY_HEADERS = "authorization,cache-control,traceparent,tracestate,x-api-key"
"""Headers addressed to the gateway itself. Browsers may send them under any policy."""


def _preflight(policy: EnforcedPolicy) -> tuple[Words, ...]:
    is_preflight = if_outcome(Outcome.PREFLIGHT)
    lookup = f"map_str({map_reference(MESSAGES)})"
    allowed = f"str({policy.name}/cors/headers),{lookup}"
    headers = {
        "Access-Control-Allow-Methods": f"%[str({policy.name}/cors/methods),{lookup}]",
        "Access-Control-Allow-Headers": f"%[{allowed}],{_GATEWAY_HEADERS}",
        "Access-Control-Max-Age": f"%[str({policy.name}/cors/age),{lookup}]",
        "Vary": "Origin,Access-Control-Request-Headers",
    }
    # Under `*`, repeat the requested names. Browsers take `*` literally for requests with credentials, and old ones always.
    requested = "req.fhdr(access-control-request-headers)"
    repeats = (*is_preflight, *cond(allowed, "-m", "str", "*"), *cond(requested, "-m", "found"))
    repeated = headers | {"Access-Control-Allow-Headers": f"%[{requested}]"}
    return (
        set_var(Var.VERDICT, "str(served)", *is_preflight),
        words("http-request", *return_action(204, repeated), "if", *repeats),
        words("http-request", *return_action(204, headers), "if", *is_preflight),
    )
