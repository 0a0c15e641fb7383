"""The access log: one JSON object per request, which HAProxy writes to an inherited file descriptor.

Strings go through `json(utf8s)`, so a client cannot break a line. A missing value is "-", and a phase that was not
reached is -1.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from nodegate.haproxy.config.backend.unvalidated import UNKNOWN_CALL, call_fields
from nodegate.haproxy.config.firewall.program import library_name
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import from_guard, set_var, unless_found
from nodegate.haproxy.config.language.lua import LuaProgram
from nodegate.haproxy.config.language.syntax import Expanded, Words, words
from nodegate.haproxy.contract.variables import Var

PROGRAM = LuaProgram("log", ("guard/access_log.lua",))

DESCRIPTOR = 3
"""The file descriptor that HAProxy inherits. It survives reloads, because the master re-executes itself."""

_TARGET_VARIABLE = "NODEGATE_LOG_TARGET"
_TARGET = Expanded(f"${{{_TARGET_VARIABLE}-fd@{DESCRIPTOR}}}")

MAX_LINE_BYTES = 4000
"""Writes of up to a pipe's page (4096 bytes) are atomic. Each logged byte of a body adds at most six more."""

# The last three of 13 digits are the milliseconds.
_TIME = (
    f"%[var({Var.ARRIVAL}),div(1000),utime(%Y-%m-%dT%H:%M:%S)].%[var({Var.ARRIVAL}),concat(),bytes(10,3)]Z"
)


def _escaped(sample: str) -> str:
    """A string that a client or an operator controls, and that must be escaped."""
    return f'"%[{sample},json(utf8s)]"'


def _unescaped(sample: str) -> str:
    """An address or name, which needs no escaping. Escaping costs CPU."""
    return f'"%[{sample}]"'


FIELDS: dict[str, str] = {
    "time": f'"{_TIME}"',
    "id": _unescaped("unique-id"),
    "client": _unescaped(f"var({Var.SESS_CLIENT})"),
    "peer": _unescaped(f"var({Var.SESS_CLIENT})"),
    "pool": _unescaped(f"var({Var.POOL},-)"),
    "kind": _unescaped(f"var({Var.POLICY},-),field(1,:)"),
    "http": '"%HM"',
    "path": _escaped(f"var({Var.PATH},-)"),
    "": UNKNOWN_CALL,
    "verdict": _unescaped(f"var({Var.VERDICT},failed)"),
    "rule": _unescaped(f"var({Var.RULE})"),
    "reason": _escaped(f"var({Var.REASON})"),
    "status": "%ST",
    "node": _unescaped("srv_name"),
    "bytes_in": "%U",
    "bytes_out": "%B",
    "queue_ms": "%Tw",
    "connect_ms": "%Tc",
    "response_ms": "%Tr",
    "total_ms": "%Ta",
    "retries": '"%rc"',
    "termination": '"%ts"',
}
"""The fields of a line, and their log-format values. The unnamed entry expands to several fields. `nodegate.core.views.why`
explains a line, starting from `termination`."""

NO_REQUEST: dict[str, str] = FIELDS | {
    "time": '"%[date,utime(%Y-%m-%dT%H:%M:%S)].000Z"',
    **dict.fromkeys(("pool", "kind", "http", "path"), '"-"'),
    "verdict": '"refused"',
    "rule": '"bad-request"',
    "reason": '"the request is not valid HTTP"',
}
"""The fields for input that HAProxy could not parse as a request, when no variables are set."""

_FORGED_PROXY_HEADER = {
    "reason": '"the request is not valid HTTP, or has a PROXY header from an address outside gateway.proxy_protocol"'
}
"""HAProxy's parser cannot distinguish the two, and its response is fixed."""

_BODY = f"var({Var.BODY}),json(utf8s)"


def process_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """The `global` lines that choose the log's target. HAProxy's own target for a descriptor is only the fallback, because
    it drops a line when two threads write at once. A gateway without a log has them too: they load the guard's library,
    which also serves half-closed connections."""
    directory = gateway.paths.directory
    return (
        words("unsetenv", _TARGET_VARIABLE),  # the master keeps its environment across reloads
        words("lua-load", directory / PROGRAM.file_name, directory / library_name(), DESCRIPTOR),
    )


def log_lines(gateway: GatewaySpec, *, returned: bool) -> Iterator[Words]:
    """The log's format and target, and the rules that save values before they change: the arrival time (also compared with
    bans), the original path, and the start of the body. Calls `returned` by the relay may have come through a WebSocket."""
    options = gateway.settings.gateway
    if options.access_log or gateway.policies:
        yield set_var(Var.ARRIVAL, "date(0,ms)")
        # A response counts as a node's unless a rule overrides this.
        yield words("http-response", f"set-var({Var.VERDICT})", "str(served)")
    if not options.access_log:
        return
    bodies = options.log_bodies
    fields = FIELDS | _call(gateway)
    if returned:
        fields["peer"] = _unescaped(f"var({Var.PEER})")
        fields["websocket"] = _unescaped(f"var({Var.CONNECTION})")
    if bodies:
        fields["body"] = f'"%[{_BODY}]"'
        # Runs of 27 or more trytes reveal who owns what, so they are redacted.
        yield set_var(Var.BODY, f"req.body,bytes(0,{bodies}),regsub([A-Z9]{{27}}[A-Z9]*,~,g)")
    path = "path,lua.nodegate_logged_path" if gateway.policies else "path,bytes(0,256)"
    yield set_var(Var.PATH, path)
    if gateway.policies and not gateway.all_guarded:
        # Pools without a policy have methods, too.
        yield words(
            "http-after-response",
            f"set-var-fmt({Var.DECISION})",
            call_fields(),
            "if",
            *unless_found(Var.DECISION),
        )
    yield words("log", _TARGET, "len", MAX_LINE_BYTES + 6 * bodies, "format", "raw", "local0", "info")
    yield words("log-format", _line(fields))
    error_fields = dict(NO_REQUEST)
    if options.proxy_protocol:
        error_fields |= _FORGED_PROXY_HEADER
    yield words("error-log-format", _line(error_fields))


def _call(gateway: GatewaySpec) -> dict[str, str]:
    """The fields for client, call and node. Values that are the same for all requests are written as constants."""
    fields = {"client": _unescaped(f"var({gateway.client})"), "node": _unescaped(gateway.node)}
    if gateway.sole_pool:
        fields["pool"] = f'"{gateway.sole_pool}"'
    if gateway.uniform:
        fields["kind"] = f'"{gateway.policies[0].kind}"'
    if gateway.policies:
        fields["time"] = _unescaped(f"var({Var.ARRIVAL}),lua.nodegate_time")
        unknown = UNKNOWN_CALL.replace('"', '\\"')
        fields[""] = f'%[var({Var.DECISION},"{unknown}"),{from_guard("call").partition(",")[2]}]'
    else:
        fields["kind"] = '"-"'
        fields[""] = call_fields(f"var({Var.TRACE})")
    return fields


def _line(fields: Mapping[str, str]) -> str:
    return "{" + ",".join(f'"{name}":{value}' if name else value for name, value in fields.items()) + "}"
