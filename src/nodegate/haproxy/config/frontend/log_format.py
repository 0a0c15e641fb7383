"""The access log: one JSON object per request, written by HAProxy itself into a file that it was given open.

Nothing of it passes through Python. Texts go through `json(utf8s)`, which escapes what JSON cannot hold, so a
client cannot break a line. What has no value is "-", and -1 for a phase that was not reached.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import of_line, set_var, unless_found
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.language.variables import Var

DESCRIPTOR = 3
"""The file descriptor that HAProxy inherits; it survives reloads, since the master starts itself anew."""

LONGEST = 4000
"""Bytes of a line. What fits into a pipe's page (4096) is written as a whole or not at all; a
byte of a body takes six at most."""

# The last three of 13 digits are the milliseconds.
_TIME = f"%[var({Var.AT}),div(1000),utime(%Y-%m-%dT%H:%M:%S)].%[var({Var.AT}),concat(),bytes(10,3)]Z"


def _text(sample: str) -> str:
    """What a client or an operator may have written: it may hold anything."""
    return f'"%[{sample},json(utf8s)]"'


def _word(sample: str) -> str:
    """Addresses and names, which have no character that JSON would want escaped. Escaping costs CPU."""
    return f'"%[{sample}]"'


UNKNOWN_CALL = '"key":"-","method":"-","class":"-","lane":"-","cost":0'
"""What a line says of a call that nobody has judged; the guard says as much of others."""

FIELDS: dict[str, str] = {
    "time": f'"{_TIME}"',
    "id": _word("unique-id"),
    "client": _word(f"var({Var.SESS_CLIENT})"),
    "peer": _word(f"var({Var.SESS_CLIENT})"),
    "pool": _word(f"var({Var.POOL},-)"),
    "kind": _word(f"var({Var.POLICY},-),field(1,:)"),
    "http": '"%HM"',
    "path": _text(f"var({Var.PATH},-)"),
    "": UNKNOWN_CALL,
    "verdict": _word(f"var({Var.VERDICT},failed)"),
    "rule": _word(f"var({Var.RULE})"),
    "reason": _text(f"var({Var.REASON})"),
    "status": "%ST",
    "node": _word("srv_name"),
    "bytes_in": "%U",
    "bytes_out": "%B",
    "queue_ms": "%Tw",
    "connect_ms": "%Tc",
    "response_ms": "%Tr",
    "total_ms": "%Ta",
    "retries": '"%rc"',
    "termination": '"%ts"',
}
"""The fields of a line, with what HAProxy writes for each. `nodegate.core.views.why` explains them, `termination` first. What
has no name are several."""

NO_REQUEST: dict[str, str] = FIELDS | {
    "time": '"%[date,utime(%Y-%m-%dT%H:%M:%S)].000Z"',
    **dict.fromkeys(("pool", "kind", "http", "path"), '"-"'),
    "verdict": '"refused"',
    "rule": '"bad-request"',
    "reason": '"what came is no HTTP"',
}
"""The same for what HAProxy could not read as a request: there are no variables then."""

_UNJUDGED = UNKNOWN_CALL.replace('"method":"-"', f'"method":{_word(f"var({Var.METHOD},-)")}')

_BODY = f"var({Var.BODY}),json(utf8s)"


def log_lines(gateway: Gateway, *, returned: bool) -> Iterator[Words]:
    """What a line says and where it goes, and what has to be remembered of every request for it before anything changes: when it
    came, which bans are compared with too, its path as the client wrote it, and the beginning of its body. Calls that are `returned`
    by the service beside HAProxy may have come through a WebSocket."""
    options = gateway.settings.gateway
    if options.access_log or gateway.policies:
        yield set_var(Var.AT, "date(0,ms)")
        # An answer is a node's unless a rule says otherwise.
        yield words("http-response", f"set-var({Var.VERDICT})", "str(served)")
    if not options.access_log:
        return
    bodies = options.log_bodies
    fields = FIELDS | _call(gateway)
    if returned:
        fields["websocket"] = _word(f"var({Var.CONNECTION})")
    if bodies:
        fields["body"] = f'"%[{_BODY}]"'
        # Runs of 27 trytes and more say who owns what: they are shortened.
        yield set_var(Var.BODY, f"req.body,bytes(0,{bodies}),regsub([A-Z9]{{27}}[A-Z9]*,~,g)")
    yield set_var(Var.PATH, "path,bytes(0,256)")
    if gateway.policies and not gateway.everywhere:
        # Pools without a policy have methods, too.
        yield words(
            "http-after-response", f"set-var-fmt({Var.LINE})", _UNJUDGED, "if", *unless_found(Var.LINE)
        )
    yield words("log", f"fd@{DESCRIPTOR}", "len", LONGEST + 6 * bodies, "format", "raw", "local0", "info")
    yield words("log-format", _line(fields))
    yield words("error-log-format", _line(NO_REQUEST))


def _call(gateway: Gateway) -> dict[str, str]:
    """Who asks for what, and who answers. What all requests have in common is written down."""
    fields = {"client": _word(f"var({gateway.client})"), "node": _word(gateway.node)}
    if gateway.sole:
        fields["pool"] = f'"{gateway.sole}"'
    if gateway.uniform:
        fields["kind"] = f'"{gateway.policies[0].kind}"'
    if gateway.policies:
        fields["time"] = _word(f"var({Var.AT}),lua.nodegate_time")
        unknown = UNKNOWN_CALL.replace('"', '\\"')
        fields[""] = f'%[var({Var.LINE},"{unknown}"),{of_line("call").partition(",")[2]}]'
    else:
        fields[""] = _UNJUDGED
    return fields


def _line(fields: Mapping[str, str]) -> str:
    return "{" + ",".join(f'"{name}":{value}' if name else value for name, value in fields.items()) + "}"
