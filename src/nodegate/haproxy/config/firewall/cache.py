"""Answers that are given again: the rules by which HAProxy answers a call without a node.

The guard's library keeps the answers, and says what to do with a request (`guard/cache.zig`). What it needs to know of one
later stays with the request. docs/decisions/0023-cache.md tells why it is so.
"""

from __future__ import annotations

from nodegate.haproxy.config.firewall.counters import (
    FIRST,
    TRACK_FIRST,
    TRACK_LONG,
    TRACK_METHOD,
    TRACK_SHORT,
)
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import cond, if_found, if_said, set_var, unless_found
from nodegate.haproxy.config.language.syntax import ANSWER, DIVIDE, KEEP, Backend, Words, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.guard.verdict import Outcome

BACKEND = "answered"

FOR_ONE_UNIT = 10
"""Answers without a node that cost a client one unit."""

PATIENCE = "1h"
"""How long HAProxy collects an answer that is to be kept. The lane's own limits end it long before."""


def ask_lines(gateway: Gateway, *when: str) -> tuple[Words, ...]:
    """Look for an answer where one is kept, behind all that may refuse the request. Of equal calls that find none only
    the first goes on to a node; the others wait. Where clients stay with one node each they get the head as that node has
    it: another one may know more or less, and they would see the chain go back."""
    if not are_there(gateway):
        return ()
    return (
        set_var(Var.ANSWER, ANSWER, *when),
        words("http-request", "lua.nodegate_wait", "if", *says("later")),
    )


def divide_lines(gateway: Gateway) -> tuple[Words, ...]:
    """Have the service beside HAProxy divide a batch for a paid node, where answers to some of its calls are kept, as it does with
    those that the guard has it divide."""
    if not (gateway.metered and are_there(gateway)):
        return ()
    return (
        set_var(Var.DIVIDED, DIVIDE, *if_said("divisible")),
        set_var(Var.LINE, f"var({Var.LINE}),regsub(^..,{Outcome.SPLIT})", *if_found(Var.DIVIDED)),
    )


def are_there(gateway: Gateway) -> bool:
    """Whether answers to any method are kept."""
    return any(policy.cached for policy in gateway.policies)


def backends(gateway: Gateway) -> tuple[Backend, ...]:
    """Where it is given, and counted."""
    if not are_there(gateway):
        return ()
    tenth = cond(f"sc_http_req_cnt({TRACK_SHORT}),mod({FOR_ONE_UNIT})", "eq", 0)
    give = words("http-request", "return", "status", 200, "content-type", "application/json",
                 "hdr", "X-Cache", f"%[{_answer(0, 5)},rtrim(-)]", "lf-string", f"%[{_answer(6)}]")  # fmt: skip
    lines = (
        set_var(Var.VERDICT, "str(served)"),
        *(
            [set_var(Var.LINE, f"{_answer(0, 5)},concat(,{Var.LINE}),lua.nodegate_logged")]
            if gateway.settings.gateway.access_log
            else []
        ),
        words("http-request", f"sc-inc-gpc(0,{TRACK_METHOD})"),
        (*give, "unless", *tenth),
        words("http-request", f"sc-add-gpc(0,{TRACK_SHORT})", 1),
        words("http-request", f"sc-add-gpc(0,{TRACK_LONG})", 1),
        give,
    )
    return (Backend(name=BACKEND, lines=lines),)


def keep_lines(gateway: Gateway, pool: str, lane: str, *, affine: bool) -> tuple[Words, ...]:
    """What a lane does so that a node's answer is kept. `affine`: clients stay with one node each."""
    if not gateway.guarded.gives_again(pool, lane):
        return ()
    asked, first, good = if_found(Var.ANSWER), says("first"), cond("status", 200)
    return (
        # Who waits has to see whether the first one is still there.
        words("http-request", f"track-sc{TRACK_FIRST}", _answer(6, 16), "table", FIRST, "if", *first),
        # What is packed for one client is of no use to another.
        words("http-request", "del-header", "Accept-Encoding", "if", *asked),
        # What goes to another node for the sake of a new block says nothing of the client's own one.
        *([words("http-response", f"sc-set-gpt0({TRACK_SHORT})", "srv_id", "if", *unless_found(Var.AHEAD))] if affine else []),
        words("http-response", "wait-for-body", "time", PATIENCE, "if", *asked, *good),
        words("http-response", f"set-var({Var.KEPT})", KEEP, "if", *asked, *good),
        words("http-response", "set-header", "X-Cache", "miss", "if", *says("first", "alone")),
        # Whatever became of it, also where HAProxy itself answers.
        words("http-after-response", f"set-var({Var.KEPT})", f"status,concat(|,{Var.ANSWER}),lua.nodegate_ended",
              "if", *first),
    )  # fmt: skip


def says(*what: str) -> Words:
    """The library says one of these words of the request."""
    return cond(f"var({Var.ANSWER})", "-m", "beg", *what)


def _answer(*span: int) -> str:
    """Some bytes of what the library says."""
    return f"var({Var.ANSWER}),bytes({','.join(map(str, span))})"
