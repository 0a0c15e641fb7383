"""What a node behind a provider may get: counted, and kept from it where the provider would refuse it.

These are rules of the frontend `providers`, where the node is chosen already. A request that the node does not get is answered
with a status upon which the pool's backend tries another node: 425, which no node says by itself, in pools with such terms, and
503 in others. docs/decisions/0026-quotas.md tells why it is so.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from enum import IntEnum

from nodegate.common.model import Answer
from nodegate.common.model.runtime_maps import NO_POLICY, QUOTA, TERMS
from nodegate.haproxy.config.backend.error_responses import ESCAPE_DEL, Style, body, retry_after
from nodegate.haproxy.config.firewall.sharing import table_words
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import (
    cond,
    if_found,
    if_text,
    set_text,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Backend, Words, stick_table, words
from nodegate.haproxy.config.language.variables import Var

CALLS, RESTS, METHODS = "st_provider_calls", "st_provider_rests", "st_provider_methods"
"""Calls by node and process, so that no process overwrites what another one has counted; until when nodes get nothing; and requests
by node, process and what they call (`NODE|PID|eth_call*2,eth_chainId`), because HAProxy has one counter for a batch."""


REFUSED = 425
"""Too Early (RFC 8470): HAProxy can try again upon it, and nodes have no reason to say it."""

SHORTEST, USUAL, LONGEST = 1, 5, 3600
"""Seconds for which a node gets nothing after a refusal: at least, without `Retry-After`, and at most."""

BEGINNING = 512
"""Bytes of an answer in which an error would stand."""

_CODES = "429|-320(05|07|16|29|90)"
"""What providers say with status 200 when somebody asks too much: EIP-1474's code, and others of their own."""

_OVER = rf'"error" *: *{{[^}}]*"code" *: *"?({_CODES})'
_OWN_FAULT = r"more than|results|block range|response size"
"""With the same codes they refuse single calls whose answer would be too long."""

_ONE_SENDER = r'"code" *: *"?-32017|sender is over'
"""With status 429 they refuse the transactions of one account, which sends too many."""


def has_enough(answer: Answer) -> bool:
    """Whether a provider says that it was asked too much, as `response_lines` see it."""
    text = answer.body[:BEGINNING].decode(errors="replace")
    if answer.status == 429:
        return not re.search(_ONE_SENDER, text, re.IGNORECASE)
    return (
        answer.status == 200
        and bool(re.search(_OVER, text, re.IGNORECASE))
        and not re.search(_OWN_FAULT, text, re.IGNORECASE)
    )


class Term(IntEnum):
    """Fields of a node's terms; 0 is no bound."""

    POLICY = 1
    POOL = 2
    RATE = 3
    BATCH = 4
    BLOCKS = 5
    METHODS = 6  # patterns with commas between them


def tables(gateway: Gateway) -> tuple[Backend, ...]:
    """The counters. The next process and other gateways hear of them where there are policies."""

    def peer_words(*, shared: bool) -> Words:
        return table_words(gateway.guarded.sharing, shared=shared) if gateway.policies else ()

    calls = stick_table(112, "10k", "24h", "gpc(2),gpc_rate(1,1s)", *peer_words(shared=False))
    rests = stick_table(64, "10k", "2h", "gpt0", *peer_words(shared=True))
    called = stick_table(256, "10k", "10m", "gpc(1)")  # forgotten soon: lists may be many
    return tuple(
        Backend(name=name, lines=(table,))
        for name, table in ((CALLS, calls), (RESTS, rests), (METHODS, called))
    )


def calls_of(key: str) -> Iterator[tuple[str, int]]:
    """Whom a counter is about, and how many calls one of it stands for: `NODE/METHOD` for one of `METHODS`, `NODE` for one that
    counts all calls of a node (`NODE|PID`)."""
    node, _, rest = key.partition("|")
    called = rest.partition("|")[2]
    if not called:
        yield node, 1
        return
    for part in called.split(","):
        method, _, times = part.partition("*")
        yield f"{node}/{method}", int(times or 1)


def request_lines(terms_map: str, *, programs: bool) -> tuple[Words, ...]:
    """Count a request for `txn.node`, or refuse it. `terms_map` is where the terms are; `programs`: those in Lua are there,
    which look into calls."""
    metered, refused, fine = if_found(Var.TERMS), if_found(Var.REFUSAL), unless_found(Var.REFUSAL)
    quota = f"var({Var.NODE}),concat(/{QUOTA}),map_str({terms_map})"
    counted = f"var({Var.COUNTED})"
    return (
        words("option", "http-buffer-request"),
        words("http-request", "track-sc0", f"var({Var.NODE})", "table", RESTS),
        set_var(Var.NOW, "date"),
        set_var(Var.REFUSAL, "str(provider-rests)", *cond(f"sc_get_gpt0(0),sub({Var.NOW})", "gt", 0)),
        set_var(Var.TERMS, f"var({Var.NODE}),concat(/{TERMS}),map_str({terms_map})"),
        set_text(Var.METER, f"%[var({Var.NODE})]|%pid", *metered),
        words("http-request", "track-sc1", f"var({Var.METER})", "table", CALLS, "if", *metered),
        *([words("http-request", "lua.nodegate_terms", "if", *metered)] if programs else []),
        set_var(Var.COUNTED, "int(1)", *metered, *unless_found(Var.COUNTED)),
        set_var(Var.SPENT, "sc_get_gpc(1,1)", *metered),
        set_var(Var.SPENT, f"sc_get_gpc(0,1),add({Var.COUNTED}),sub({Var.SPENT})", *metered),
        set_var(
            Var.REFUSAL, "str(provider-quota)", *fine, *cond(quota, "-m", "found"),
            *cond(f"{quota},add(0),sub({Var.SPENT})", "lt", 0),
        ),
        set_var(Var.SPENT, f"sc_gpc_rate(0,1),add({Var.COUNTED})", *metered),
        set_var(
            Var.REFUSAL, "str(provider-rate)", *fine, *cond(_term(Term.RATE), "gt", 0),
            *cond(f"{_term(Term.RATE)},sub({Var.SPENT})", "lt", 0),
        ),
        # No rest, but nodegate learns of it.
        words("http-request", "sc-set-gpt0(0)", f"var({Var.NOW})", "if", *if_text(Var.REFUSAL, "provider-rate")),
        *_answers("http-request", refused, programs=programs),
        words("http-request", "sc-add-gpc(0,1)", counted, "if", *metered),
        # What is packed cannot be looked at.
        words("http-request", "del-header", "Accept-Encoding", "if", *metered),
    )  # fmt: skip


def response_lines(stranger: Words, *, programs: bool) -> tuple[Words, ...]:
    """Take a provider's word that it has had enough, whatever form that has, and try another node. `stranger` is the condition
    that the node is somebody else's: an own one knows the clients, and means the one that asks."""
    over, json = if_found(Var.REFUSAL), (*cond("res.hdr(content-type)", "-m", "sub", "json"), *stranger)
    beginning = f"res.body,bytes(0,{BEGINNING})"
    after = f"var({Var.RETRY})"
    return (
        words("http-response", "wait-for-body", "time", "1h", "at-least", BEGINNING, "if", *cond("status", 200, 429), *json),
        words("http-response", f"set-var({Var.REFUSAL})", "str(provider-rests)", "if", *cond("status", 429), *stranger,
              "!", *cond(beginning, "-i", "-m", "reg", _ONE_SENDER)),
        words("http-response", f"set-var({Var.REFUSAL})", "str(provider-rests)", "if", *cond("status", 200), *json,
              *cond(beginning, "-i", "-m", "reg", _OVER), "!", *cond(beginning, "-i", "-m", "reg", _OWN_FAULT)),
        # A page where an answer is due: it is closed, or somebody else answers in its place.
        words("http-response", f"set-var({Var.REFUSAL})", "str(provider-page)", "if", *if_found(Var.TERMS),
              "!", *cond(_term(Term.POLICY), "-m", "str", NO_POLICY), *cond("res.hdr(content-type)", "-m", "beg", "text/html")),
        words("http-response", f"set-var({Var.RETRY})", "res.hdr(retry-after),add(0)", "if", *over),
        words("http-response", f"set-var({Var.RETRY})", f"int({USUAL})", "if", *over, "!", *cond(after, "ge", SHORTEST)),
        words("http-response", f"set-var({Var.RETRY})", f"int({LONGEST})", "if", *over, *cond(after, "gt", LONGEST)),
        words("http-response", f"set-var({Var.UNTIL})", f"date,add({Var.RETRY})", "if", *over),
        words("http-response", "sc-set-gpt0(0)", f"var({Var.UNTIL})", "if", *over),
        # Providers do not count what they refuse.
        words("http-response", "sc-add-gpc(1,1)", f"var({Var.COUNTED})", "if", *over, *if_found(Var.METER)),
        *_answers("http-response", over, programs=programs),
        words("http-response", "track-sc2", f"var({Var.METER}),concat(|,{Var.CALLED})", "table", METHODS, "if", *if_found(Var.CALLED)),
        words("http-response", "sc-inc-gpc(0,2)", "if", *if_found(Var.CALLED)),
    )  # fmt: skip


def pool_lines() -> tuple[Words, ...]:
    """What the backend of a pool with such nodes says to its clients when no other node took the request either."""
    last = cond("status", REFUSED)
    return (
        words("http-response", f"set-var({Var.RULE})", "res.hdr(x-nodegate-rule)", "if", *last),
        words("http-response", "set-status", 200, "if", *last, *if_text(Var.RULE, *FOR_EVER)),
        words("http-response", "set-status", 429, "if", *last),
        # After the frontend's rules, for which any answer is a node's.
        words(
            "http-after-response",
            f"set-var({Var.VERDICT})",
            "str(refused)",
            "if",
            *cond(f"var({Var.RULE})", "-m", "beg", "provider-"),
        ),
    )


FOR_EVER = ("provider-method", "provider-range", "provider-batch")
"""Rules upon which it is of no use to ask again."""


def _term(field: Term) -> str:
    number = ",add(0)" if field in {Term.RATE, Term.BATCH, Term.BLOCKS} else ""
    return f"var({Var.TERMS}),field({field},|){number}"


def _answers(when: str, refused: Words, *, programs: bool) -> tuple[Words, ...]:
    """The refusal, in the form that the pool's clients know."""
    text = (
        f"%[lua.nodegate_not_taken,{ESCAPE_DEL}]"
        if programs
        else body(Style.PLAIN, REFUSED, "the node's provider refuses more")
    )
    kind = "lf-string" if programs else "string"
    return tuple(
        words(when, "return", "status", status, "content-type", "application/json", "hdr", "Cache-Control", "no-store",
              "hdr", "Retry-After", retry_after(Style.JSON_RPC, f"%[var({Var.RETRY},1)]"),
              "hdr", "X-Nodegate-Rule", f"%[var({Var.REFUSAL})]", kind, text, "if", *refused, *these)
        for status, these in ((REFUSED, if_found(Var.TERMS)), (503, ()))
    )  # fmt: skip
