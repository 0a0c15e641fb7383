"""The rules for a request that did not pass: count it, ban its client where that is due, and answer."""

from __future__ import annotations

from nodegate.common.model.refusals import LIMIT_EXCEEDED, SERVER_ERROR
from nodegate.haproxy.config.backend import error_responses
from nodegate.haproxy.config.firewall.counters import (
    BANS,
    RULES,
    TRACK_BAN,
    TRACK_LONG,
    TRACK_RULE,
    TRACK_SHORT,
)
from nodegate.haproxy.config.firewall.policies import TEXTS, Enforcement, limit
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import (
    cond,
    decided,
    if_found,
    if_text,
    of_line,
    set_text,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Backend, Words, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.paths import map_reference
from nodegate.haproxy.guard.verdict import NO_ID, Outcome, RefusalField

STATUSES = (400, 401, 403, 404, 405, 408, 411, 413, 414, 415, 429, 431)
"""Those that refusals have."""


def refusals_name(policy: str) -> str:
    """The backend that answers refusals and preflights of a policy."""
    return f"refusals:{policy}"


def refusals(gateway: Gateway) -> tuple[Backend, ...]:
    """One backend per policy that answers what did not pass."""
    return tuple(
        Backend(name=refusals_name(policy.name), lines=_refusal_lines(gateway, policy))
        for policy in gateway.policies
    )


def _refusal_lines(gateway: Gateway, policy: Enforcement) -> tuple[Words, ...]:
    who, no = gateway.who, decided(Outcome.REFUSED)
    speaks_grpc = any(gateway.guarded.names.get(pool) == policy.name for pool in gateway.grpc)
    tracked = cond(of_line("account"), "-m", "found")
    # Whoever asks again while he is banned is not banned for longer.
    suspect = if_text(Var.RULE, *(rule for rule in policy.suspect if rule != "banned"))
    units = policy.refused_units
    bound = limit(f"str({policy.name}/ban/after)", Var.REFUSALS)
    shorter = cond(f"date,add({Var.PENALTY}),sub({Var.BANNED})", "gt", 0)
    by_guard, by_rule = if_found(Var.BY_GUARD), unless_found(Var.BY_GUARD)
    return (
        *_preflight(policy),
        set_var(Var.BY_GUARD, "bool(true)", *no, *unless_found(Var.RULE)),
        set_var(Var.STATUS, f"{_field(RefusalField.STATUS)},add(0)", *by_guard),
        set_var(Var.CODE, _field(RefusalField.CODE), *by_guard),
        set_var(Var.REASON, of_line("reason"), *by_guard),
        set_var(Var.RULE, _field(RefusalField.RULE), *by_guard),
        # What HAProxy refuses by itself: `GatewayAnswer`.
        set_var(Var.REASON, f"var({Var.RULE}),map_str({map_reference(TEXTS)})", *by_rule),
        set_var(Var.STATUS, f"var({Var.REASON}),field(1,|),add(0)", *by_rule),
        set_var(Var.RETRY, f"var({Var.REASON}),field(2,|)", *by_rule),
        set_var(Var.REASON, f"var({Var.REASON}),field(3,|)", *by_rule),
        set_var(Var.RULE, "str(policy)", *unless_found(Var.RULE)),
        set_var(Var.REASON, "str(the gateway could not judge the request)", *unless_found(Var.REASON)),
        set_var(Var.RETRY, f"var({who}),table_gpt0({BANS}),mul(1000),sub({Var.AT}),div(1000)", *if_text(Var.RULE, "banned")),
        set_var(Var.VERDICT, "str(refused)"),
        # The answer of a service counts as a node's, which would be "served".
        words("http-after-response", f"set-var({Var.VERDICT})", "str(refused)", "if", *if_text(Var.ID, "[")),
        words("http-request", f"track-sc{TRACK_RULE}", f"str({policy.name}/),concat(,{Var.RULE})", "table", RULES),
        words("http-request", f"sc-inc-gpc0({TRACK_RULE})"),
        words("http-request", f"sc-add-gpc(0,{TRACK_SHORT})", units, "if", *tracked, *if_found(Var.BY_GUARD)),
        words("http-request", f"sc-add-gpc(0,{TRACK_LONG})", units, "if", *tracked, *if_found(Var.BY_GUARD)),
        words("http-request", f"sc-inc-gpc(1,{TRACK_LONG})", "if", *tracked, *suspect),
        set_var(Var.REFUSALS, f"sc_gpc_rate(1,{TRACK_LONG})", *tracked, *suspect),
        set_var(Var.PENALTY, limit(f"str({policy.name}/ban/seconds)"), *cond(bound, "le", 0)),
        words("http-request", f"track-sc{TRACK_BAN}", f"var({who})", "table", BANS, "if", *if_found(Var.PENALTY)),
        # An operator may have banned the client for longer while this request was under way.
        set_var(Var.BANNED, f"sc_get_gpt0({TRACK_BAN})", *if_found(Var.PENALTY)),
        set_var(Var.UNTIL, f"date,add({Var.PENALTY})", *if_found(Var.PENALTY), *shorter),
        words("http-request", f"sc-set-gpt0({TRACK_BAN})", f"var({Var.UNTIL})", "if", *if_found(Var.UNTIL)),
        words("http-request", f"sc-inc-gpc0({TRACK_BAN})", "if", *if_found(Var.UNTIL)),
        *(_grpc_answers() if speaks_grpc else _call_answers() if policy.style is error_responses.Style.JSON_RPC else _answers(policy.style)),
    )  # fmt: skip


def _answers(style: error_responses.Style) -> tuple[Words, ...]:
    """One answer for each status; 503 for what has none."""
    return (
        *(
            _answer(
                style,
                status,
                error_responses.body(style, status, _TEXT),
                *cond(f"var({Var.STATUS})", "eq", status),
            )
            for status in STATUSES
        ),
        _answer(style, 503, error_responses.body(style, 503, _TEXT)),
    )


def _call_answers() -> tuple[Words, ...]:
    """JSON-RPC: an answer with the call's own id, or one for each call of a batch that is refused as a whole. One refused call of a
    batch comes here alone: the service beside HAProxy takes such a batch apart (`nodegate.relay.requests.batches`)."""
    style = error_responses.Style.JSON_RPC
    error = error_responses.rpc_error(f"%[var({Var.CODE})]", _TEXT)
    several, unwanted = (if_text(Var.ID, own_id) for own_id in ("[", NO_ID))
    text = f'{{"jsonrpc":"2.0","id":%[var({Var.ID})],"error":%[var({Var.ERROR})]}}'
    return (
        set_var(
            Var.CODE,
            f"int({LIMIT_EXCEEDED})",
            *unless_found(Var.CODE),
            *cond(f"var({Var.STATUS})", "eq", 429),
        ),
        set_var(Var.CODE, f"int({SERVER_ERROR})", *unless_found(Var.CODE)),
        set_var(Var.ID, f"{of_line('id')},{error_responses.ESCAPE_DEL}"),
        set_text(Var.ERROR, error),
        words("http-request", "use-service", "lua.nodegate_errors", "if", *several),
        words(
            "http-request",
            "return",
            "status",
            200,
            "hdr",
            "X-Nodegate-Rule",
            f"%[var({Var.RULE})]",
            "if",
            *unwanted,
        ),
        *(
            _answer(style, status, text, *cond(f"var({Var.STATUS})", "eq", status))
            for status in (200, *STATUSES)
        ),
        _answer(style, 503, text),
    )


def _grpc_answers() -> tuple[Words, ...]:
    """gRPC's clients read its own status, in an answer without messages."""
    codes = error_responses.GRPC_CODES
    answer = (
        "http-request", "return", "status", 200,
        "hdr", "grpc-status", f"%[var({Var.CODE})]",
        "hdr", "grpc-message", f"%[var({Var.ERROR}),url_enc]",
        "hdr", "X-Nodegate-Rule", f"%[var({Var.RULE})]",
    )  # fmt: skip
    pushback = ("hdr", "grpc-retry-pushback-ms", f"%[var({Var.RETRY},1),mul(1000)]")
    return (
        set_var(Var.CODE, f"int({codes[503]})"),
        *(
            set_var(Var.CODE, f"int({codes[status]})", *cond(f"var({Var.STATUS})", "eq", status))
            for status in STATUSES
        ),
        set_text(Var.ERROR, f"%[var({Var.REASON})] (rule %[var({Var.RULE})])"),
        words(*answer, *pushback, "if", *cond(f"var({Var.CODE})", "eq", codes[429])),
        words(*answer),
    )


def _field(field: RefusalField) -> str:
    """The sample of a field of the guard's refusal."""
    return f"var({Var.LINE}),field({field},|)"


_TEXT = f"%[var({Var.REASON}),json(utf8s)] (rule %[var({Var.RULE}),json(utf8s)])"


def _answer(style: error_responses.Style, status: int, text: str, *when: str) -> Words:
    after = error_responses.retry_after(style, f"%[var({Var.RETRY},1)]")
    passing = ("hdr", "Retry-After", after) if status in {429, 503} else ()
    return words(
        "http-request", "return", "status", status, "content-type", "application/json",
        "hdr", "Cache-Control", "no-store", "hdr", "X-Nodegate-Rule", f"%[var({Var.RULE})]", *passing,
        "lf-string", text, *(("if", *when) if when else ()),
    )  # fmt: skip


_OWN_HEADERS = "cache-control,x-api-key"
"""Headers by which a client speaks to the gateway itself: pages in browsers may send them under any policy."""


def _preflight(policy: Enforcement) -> tuple[Words, ...]:
    is_one = decided(Outcome.PREFLIGHT)
    texts = f"map_str({map_reference(TEXTS)})"
    return (
        set_var(Var.VERDICT, "str(served)", *is_one),
        words(
            "http-request", "return", "status", 204,
            "hdr", "Access-Control-Allow-Methods", f"%[str({policy.name}/cors/methods),{texts}]",
            "hdr", "Access-Control-Allow-Headers", f"%[str({policy.name}/cors/headers),{texts}],{_OWN_HEADERS}",
            "hdr", "Access-Control-Max-Age", f"%[str({policy.name}/cors/age),{texts}]",
            "hdr", "Vary", "Origin", "if", *is_one,
        ),
    )  # fmt: skip
