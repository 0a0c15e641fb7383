"""Provider quotas and rate limits: counts a node's calls, and holds back requests that its provider would refuse.

These rules run in the frontend `providers`, after the node is chosen. A request that is held back gets a status that
makes the pool's backend retry on another node: 425, which no node returns itself, in pools with provider limits, and
503 in others. See docs/decisions/providers.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum

from nodegate.base.text.phrases import phrase_regex
from nodegate.haproxy.config.backend.error_responses import ESCAPE_DEL
from nodegate.haproxy.config.firewall.sharing import table_words
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    cond,
    if_equals,
    if_found,
    set_var,
    set_var_fmt,
    unless_found,
)
from nodegate.haproxy.config.language.responses import JSON, UNCACHED, return_action
from nodegate.haproxy.config.language.syntax import Backend, Words, milliseconds, stick_table, words
from nodegate.haproxy.contract import frontends
from nodegate.haproxy.contract.errors import Style, body, retry_after
from nodegate.haproxy.contract.headers import DECLINED, OWN_CALL
from nodegate.haproxy.contract.limits import ERROR_SCAN_BYTES
from nodegate.haproxy.contract.paths import map_reference
from nodegate.haproxy.contract.variables import Var
from nodegate.model.node_errors import CodedError
from nodegate.model.runtime_maps import GUARDED_POOL, NO_POLICY, QUOTA, SECRETS, TERMS, VOLUNTEER
from nodegate.model.usage import OWN_CALLS

CALLS = "st_provider_calls"
"""The stick table that counts calls by node and HAProxy process, so that processes do not overwrite each other's
counts."""
COOLDOWNS = "st_provider_rests"
"""The stick table that stores, by node, the Unix time until which it gets no requests because its provider is
throttling."""
METHODS = "st_provider_methods"
"""The stick table that counts requests by node, process and methods. A key lists all methods of a batch
(`NODE|PID|eth_call*2,eth_chainId`), because HAProxy cannot track a separate entry for each call of a request."""


REFUSED = 425
"""The internal status for a request that is not sent to the chosen node, because it would exceed the provider's limits.
It is Too Early (RFC 8470): HAProxy can retry on it, and nodes have no reason to return it."""

MIN_COOLDOWN = 1
DEFAULT_COOLDOWN = 5
"""Seconds of cooldown after a provider throttles requests without a usable `Retry-After`."""
MAX_COOLDOWN = 3600
"""The longest cooldown that a provider's `Retry-After` can cause, in seconds."""


PAUSING_PAGE_STATUSES = (200, 401, 404, 503)
"""The statuses with which an HTML page from a provider shows that its endpoint is out of service. HAProxy then sends
the node no requests for a while. Other statuses are left out because a client could provoke them to pause the node: a
firewall's 403, 413 for a large body, or 504 for a heavy call."""

DENIED_STATUSES = (401, 402, 403)

_CALL_RULES = (
    "method-", "arg-", "range-", "batch-", "body-", "cost", "head", "url-size", "path-unknown", "query", "upgrade",
    "user-agent", "json-depth", "json-values", "key-method", "rate-overall", "concurrent", "budget-", "no-node",
)  # fmt: skip
"""Name prefixes of the firewall rules by which a third party, if it runs nodegate too, refuses a single call. HAProxy
retries the call elsewhere. It keeps using the node, because any client could provoke these refusals."""

REFUSAL_RULES = (*_CALL_RULES, "provider-")
"""Prefixes of the rule names that may appear in X-Nodegate-Rule when a provider's limit or a volunteer's gateway
declines a request."""

_ACCESS_RULES = ("key-", "network-")
"""Name prefixes of the firewall rules by which a third party, if it runs nodegate too, refuses this gateway's API key
or address. HAProxy then sends the node no requests for a while."""

IF_VOLUNTEER = cond(f"var({Var.NODE}),concat(/{VOLUNTEER}),map_str({map_reference(SECRETS)})", "-m", "found")

_ERROR_FIELD = r'^[[ ]*{[^{]*"error" *: *{[^{]*"%s" *: *'
"""A template for a regular expression that finds the field `%s` in a JSON-RPC response's top-level error. An error
object within a result does not match, because a client may have chosen it."""


class Term(IntEnum):
    """The positions of a provider's limits in `txn.terms`, whose fields are separated by `|`. A limit of 0 means
    unlimited."""

    POLICY = 1
    POOL = 2
    RATE = 3
    BATCH = 4
    BLOCKS = 5
    METHODS = 6
    """The methods that the provider serves, as comma-separated glob patterns."""


def tables(gateway: GatewaySpec) -> tuple[Backend, ...]:
    """Return the stick tables for providers' calls and cooldowns. On a gateway with policies, both survive a reload,
    and cooldowns are shared with other gateways."""

    def peer_words(*, shared: bool) -> Words:
        if not gateway.policies:
            return ()
        return table_words(gateway.guarded.sharing, shared=shared)

    calls = stick_table(112, "10k", "24h", "gpc(2),gpc_rate(1,1s)", *peer_words(shared=False))
    cooldowns = stick_table(64, "10k", "2h", "gpt0", *peer_words(shared=True))
    # This table counts a provider's calls by method. Its entries expire soon, because each combination of methods in a
    # batch takes one.
    called = stick_table(256, "10k", "10m", "gpc(1)")
    return tuple(
        Backend(name=name, lines=(table,))
        for name, table in ((CALLS, calls), (COOLDOWNS, cooldowns), (METHODS, called))
    )


def calls_of(key: str) -> Iterator[tuple[str, int]]:
    """Parse the stick table key of a provider's usage counter. Yield what it counts, a node or a node's method, and how
    many calls each increment stands for.

    `NODE|PID` yields `(NODE, 1)`. `NODE|PID|eth_call*2`, for batches of two calls, yields `(NODE/eth_call, 2)`.
    """
    node, _, rest = key.partition("|")
    called = rest.partition("|")[2]
    if not called:
        yield node, 1
        return
    for part in filter(None, called.split(",")):
        method, _, times = part.partition("*")
        yield f"{node}/{method}", int(times or 1)


def request_lines(terms_map: str, body_timeout: float, *, has_lua: bool) -> tuple[Words, ...]:
    """Return the rules that count a request against its provider's limits, or hold it back if it exceeds one.

    - `terms_map`: the map with each node's limits.
    - `body_timeout`: the seconds that a request's body may take to arrive.
    - `has_lua`: the guard's Lua program is loaded, and can inspect the request's calls.
    """
    metered = if_found(Var.TERMS)
    refused = if_found(Var.REFUSAL)
    admitted = unless_found(Var.REFUSAL)
    quota = f"var({Var.NODE}),concat(/{QUOTA}),map_str({terms_map})"
    counted = f"var({Var.COUNTED})"
    return (
        words("http-request", "wait-for-body", "time", milliseconds(body_timeout)),
        words("http-request", "track-sc0", f"var({Var.NODE})", "table", COOLDOWNS),
        set_var(Var.NOW, "date"),
        set_var(Var.REFUSAL, "str(provider-rests)", *cond(f"sc_get_gpt0(0),sub({Var.NOW})", "gt", 0)),
        set_var(Var.TERMS, f"var({Var.NODE}),concat(/{TERMS}),map_str({terms_map})"),
        set_var(Var.POOL, f"var({Var.NODE}),concat(/{GUARDED_POOL}),map_str({terms_map})"),
        set_var_fmt(Var.METER, f"%[var({Var.NODE})]|%pid", *metered),
        words("http-request", "track-sc1", f"var({Var.METER})", "table", CALLS, "if", *metered),
        *([words("http-request", "lua.nodegate_terms", "if", *metered)] if has_lua else []),
        set_var(Var.COUNTED, "int(1)", *metered, *unless_found(Var.COUNTED)),
        set_var_fmt(
            Var.CALLED,
            f"%[var({Var.CALLED})],{OWN_CALLS}*%[{counted}]",
            *metered,
            *cond(f"req.hdr({OWN_CALL})", "-m", "found"),
        ),
        words("http-request", "del-header", OWN_CALL),
        set_var(Var.SPENT, "sc_get_gpc(1,1)", *metered),
        set_var(Var.SPENT, f"sc_get_gpc(0,1),add({Var.COUNTED}),sub({Var.SPENT})", *metered),
        set_var(
            Var.REFUSAL,
            "str(provider-quota)",
            *admitted,
            *cond(quota, "-m", "found"),
            *cond(f"{quota},add(0),sub({Var.SPENT})", "lt", 0),
        ),
        set_var(Var.SPENT, f"sc_gpc_rate(0,1),add({Var.COUNTED})", *metered),
        set_var(
            Var.REFUSAL,
            "str(provider-rate)",
            *admitted,
            *cond(_term(Term.RATE), "gt", 0),
            *cond(f"{_term(Term.RATE)},sub({Var.SPENT})", "lt", 0),
        ),
        # Notify the daemon that the provider's rate limit was reached, by recording a cooldown for the node. The
        # cooldown ends at once, so it blocks no request.
        words(
            "http-request",
            "sc-set-gpt0(0)",
            f"var({Var.NOW})",
            "if",
            *if_equals(Var.REFUSAL, "provider-rate"),
        ),
        *_responses("http-request", refused, has_lua=has_lua),
        words("http-request", "sc-add-gpc(0,1)", counted, "if", *metered),
        # Ask the provider for an uncompressed response, so that HAProxy can search it for throttling errors.
        words("http-request", "del-header", "Accept-Encoding", "if", *metered),
    )


def response_lines(external: Words, coded: Sequence[CodedError], *, has_lua: bool) -> tuple[Words, ...]:
    """Return the rules that detect throttling by a provider, start a cooldown, and have the request retried on another
    node.

    - `external`: the condition that somebody else runs the node. Only such nodes get a cooldown. An own node sees the
      client's address, so its 429 throttles only that client, not the gateway.
    - `coded`: the JSON-RPC errors that identify throttling in pools whose responses the guard does not classify.
    """
    over = if_found(Var.REFUSAL)
    json = (*cond("res.hdr(content-type)", "-m", "sub", "json"), *external)
    is_provider = (*external, "!", *IF_VOLUNTEER)
    after = f"var({Var.RETRY})"
    return (
        *_declined_lines(),
        words(
            "http-response",
            "wait-for-body",
            "time",
            "1h",
            "at-least",
            ERROR_SCAN_BYTES,
            "if",
            *cond("status", 200, 429, *DENIED_STATUSES),
            *json,
        ),
        *(
            words("http-response", f"set-var({Var.REFUSAL})", "str(provider-rests)", "if", *external, *each)
            for each in _throttling_conditions(coded, has_lua=has_lua)
        ),
        # Treat an HTML page from a provider like throttling: pause the node and retry elsewhere. The page shows that
        # the endpoint is closed, or that something else responds in its place.
        words(
            "http-response",
            f"set-var({Var.REFUSAL})",
            "str(provider-page)",
            "if",
            *if_found(Var.TERMS),
            "!",
            *cond(_term(Term.POLICY), "-m", "str", NO_POLICY),
            *cond("res.hdr(content-type)", "-m", "beg", "text/html"),
            *cond("status", *PAUSING_PAGE_STATUSES),
        ),
        words("http-response", f"set-var({Var.RETRY})", "res.hdr(retry-after),add(0)", "if", *over),
        words(
            "http-response",
            f"set-var({Var.RETRY})",
            f"int({DEFAULT_COOLDOWN})",
            "if",
            *over,
            "!",
            *cond(after, "ge", MIN_COOLDOWN),
        ),
        words(
            "http-response",
            f"set-var({Var.RETRY})",
            f"int({MAX_COOLDOWN})",
            "if",
            *over,
            *cond(after, "gt", MAX_COOLDOWN),
        ),
        words("http-response", f"set-var({Var.UNTIL})", f"date,add({Var.RETRY})", "if", *over),
        words("http-response", "sc-set-gpt0(0)", f"var({Var.UNTIL})", "if", *over),
        # Refund the calls to the quota, because providers do not count what they refuse.
        words("http-response", "sc-add-gpc(1,1)", f"var({Var.COUNTED})", "if", *over, *if_found(Var.METER)),
        *_responses("http-response", over, has_lua=has_lua),
        # A provider's refusal can name the operator's account, so no client gets it. Status 403 makes the replacement
        # count against the node like the original. It starts no cooldown, because a client may have provoked it.
        *(
            words(
                "http-response", f"set-var({Var.REFUSAL})", "str(provider-denied)", "if", *each, *is_provider
            )
            for each in _denial_conditions(has_lua=has_lua)
        ),
        _response("http-response", 403, over, has_lua=has_lua),
        words(
            "http-response",
            "track-sc2",
            f"var({Var.METER}),concat(|,{Var.CALLED})",
            "table",
            METHODS,
            "if",
            *if_found(Var.CALLED),
        ),
        words("http-response", "sc-inc-gpc(0,2)", "if", *if_found(Var.CALLED)),
    )


def _declined_lines() -> tuple[Words, ...]:
    """Return the rules that have a call retried on another node if the firewall of a volunteer's gateway has refused
    it."""

    def has_rule(prefixes: Sequence[str]) -> Words:
        return (*cond("res.hdr(x-nodegate-rule)", "-m", "beg", *prefixes), *IF_VOLUNTEER)

    is_locked_out = (*has_rule(_ACCESS_RULES), "!", *cond("status", REFUSED))
    return (
        words("http-response", "set-header", DECLINED, "%[status]", "if", *has_rule(_CALL_RULES)),
        words("http-response", "set-status", REFUSED, "if", *has_rule(_CALL_RULES)),
        words("http-response", f"set-var({Var.REFUSAL})", "str(provider-rests)", "if", *is_locked_out),
    )


def unreachable_lines() -> tuple[Words, ...]:
    """Return the lines that turn a failed connection to a third party's nodegate gateway into the internal status 425.
    That status means that the node has not processed the request, so HAProxy retries even a write on another node."""
    content = ("content-type", "application/json", "string", body(Style.PLAIN, 503, "no node is reachable"))
    is_own = (*cond("status", 503), *cond(f"res.hdr({DECLINED})", "-m", "found"))
    return (
        words("http-error", "status", 503, *content, "hdr", DECLINED, 503),
        words("http-after-response", "set-status", REFUSED, "if", *is_own),
    )


def _throttling_conditions(coded: Sequence[CodedError], *, has_lua: bool) -> Iterator[Words]:
    """Conditions on a provider's response, any of which means that it is throttling."""
    start = f"res.body,bytes(0,{ERROR_SCAN_BYTES})"
    if has_lua:
        by_table = (*if_found(Var.POOL), *cond("lua.nodegate_throttled", "-m", "found"))
        yield (*cond("status", 429), *by_table)
        yield (*cond("status", 200), *cond(start, "-m", "sub", '"error"'), *by_table)

    def has_field(name: str, values: Iterable[object]) -> Words:
        return cond(start, "-i", "-m", "reg", f"{_ERROR_FIELD % name}({'|'.join(map(str, values))})")

    def has_code(codes: Iterable[int]) -> Words:
        return has_field("code", (f'"?{code}[^0-9]' for code in codes))

    no_table = unless_found(Var.POOL)
    exempt = [code for entry in coded if not entry.is_throttling for code in entry.codes]
    too_many = (*no_table, *cond("status", 429))
    if exempt:
        too_many += ("!", *has_code(exempt))
    yield too_many
    for entry in coded:
        if entry.is_throttling:
            patterns = [phrase_regex(f'"{each}"') for each in entry.messages]
            has_message = has_field("message", patterns) if patterns else ()
            yield (*no_table, *cond("status", 200), *has_code(entry.codes), *has_message)


def _denial_conditions(*, has_lua: bool) -> Iterator[Words]:
    """Conditions on a provider's response, any of which means that it has refused the gateway's account."""
    is_denied = cond("status", *DENIED_STATUSES)
    yield (*is_denied, *unless_found(Var.POOL))
    if has_lua:
        by_table = (*if_found(Var.POOL), *cond("lua.nodegate_denied", "-m", "found"))
        yield (*is_denied, *by_table)
        yield (*cond(f"res.body,bytes(0,{ERROR_SCAN_BYTES})", "-m", "sub", '"error"'), *by_table)


def pool_lines() -> tuple[Words, ...]:
    """Return a lane's rules for provider limits. They mark the gateway's own calls with a header, so that their share
    of a provider's quota can be counted. They also handle a request that every tried node's limits have refused: its
    internal status 425 becomes one for the client, such as 429."""
    last = cond("status", REFUSED)
    # A refusal by a third party's nodegate gateway has been given the status 425, to trigger a retry. If no retry is
    # left, restore a status like the original one: 200, 403 or 503. This must come first: the later rules would log a
    # 425 as a refusal by this gateway.
    declined = (
        words(
            "http-response", "set-status", status, "if", *last, *cond(f"res.hdr_val({DECLINED})", *original)
        )
        for status, original in ((200, ("eq", 200)), (503, ("ge", 429)), (403, ("ge", 400)))
    )
    return (
        # Clients must not be able to pass their calls off as the gateway's own.
        words("http-request", "del-header", OWN_CALL),
        words(
            "http-request",
            "set-header",
            OWN_CALL,
            1,
            "if",
            *cond("fe_name", "-m", "str", *frontends.OF_OWN_CALLS),
        ),
        *declined,
        words("http-response", f"set-var({Var.RULE})", "res.hdr(x-nodegate-rule)", "if", *last),
        words("http-response", "set-status", 200, "if", *last, *if_equals(Var.RULE, *PERMANENT_RULES)),
        words("http-response", "set-status", 429, "if", *last),
        # Log a request that exceeded a provider's limit as "refused". This needs `http-after-response`, because the
        # frontend's `http-response` rule marks every response as "served".
        words(
            "http-after-response",
            f"set-var({Var.VERDICT})",
            "str(refused)",
            "if",
            *cond(f"var({Var.RULE})", "-m", "beg", "provider-"),
        ),
    )


PERMANENT_RULES = ("provider-method", "provider-range", "provider-batch")
"""The provider limits that would refuse the same request again, so that a client's retry is pointless."""


def _term(field: Term) -> str:
    sample = f"var({Var.TERMS}),field({field},|)"
    if field in {Term.RATE, Term.BATCH, Term.BLOCKS}:
        # Adding 0 converts the string to a number.
        sample += ",add(0)"
    return sample


def _responses(when: str, refused: Words, *, has_lua: bool) -> tuple[Words, ...]:
    return (
        _response(when, REFUSED, (*refused, *if_found(Var.TERMS)), has_lua=has_lua),
        _response(when, 503, refused, has_lua=has_lua),
    )


def _response(when: str, status: int, condition: Words, *, has_lua: bool) -> Words:
    if has_lua:
        kind = "lf-string"
        text = f"%[lua.nodegate_provider_refusal,{ESCAPE_DEL}]"
    else:
        kind = "string"
        text = body(Style.PLAIN, REFUSED, "the node's provider has refused the request")
    wait = retry_after(Style.JSON_RPC, f"%[var({Var.RETRY},1)]")
    headers = {**UNCACHED, "Retry-After": wait, "X-Nodegate-Rule": f"%[var({Var.REFUSAL})]"}
    return words(when, *return_action(status, headers, JSON, kind, text), "if", *condition)
