"""The access log: one JSON object per request, which HAProxy writes to an inherited file descriptor.

Strings go through `json(utf8s)`, so a client cannot break a line. A missing value is "-", and a phase that was not
reached is -1.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from nodegate.haproxy.config.backend.unvalidated import UNKNOWN_CALL, call_fields
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import from_guard, set_var, unless_found
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.variables import Var

DESCRIPTOR = 3
"""The inherited file descriptor to which HAProxy writes the access log. It survives reloads, because the master
re-executes itself."""

MAX_LINE_BYTES = 4000
"""The longest access log line, without a logged body. It fits into a pipe's page of 4096 bytes, so writes are atomic.
If bodies are logged, HAProxy's limit is raised by six bytes for each byte of body, the worst case of JSON escaping."""

# The arrival time in ISO 8601. `bytes(10,3)` takes the milliseconds from the 13 digits of the Unix timestamp.
_TIME = (
    f"%[var({Var.ARRIVAL}),div(1000),utime(%Y-%m-%dT%H:%M:%S)].%[var({Var.ARRIVAL}),concat(),bytes(10,3)]Z"
)


def _escaped(sample: str) -> str:
    """Return the log format for a sample as an escaped JSON string. Use it for values that a client or an operator
    controls."""
    return f'"%[{sample},json(utf8s)]"'


def _unescaped(sample: str) -> str:
    """Return the log format for a sample as a JSON string without escaping, which saves CPU. Use it only for addresses
    and validated names."""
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
"""The fields of an access log line, and their log-format values. The entry with the empty key stands for all fields
that describe the call: API key, method, class, lane and cost."""

NO_REQUEST: dict[str, str] = FIELDS | {
    "time": '"%[date,utime(%Y-%m-%dT%H:%M:%S)].000Z"',
    **dict.fromkeys(("pool", "kind", "http", "path"), '"-"'),
    "verdict": '"refused"',
    "rule": '"bad-request"',
    "reason": '"the request is not valid HTTP"',
}
"""The access log's fields for input that HAProxy could not parse as a request, so that no rule has set a variable."""

_FORGED_PROXY_HEADER = {
    "reason": '"the request is not valid HTTP, or has a PROXY header from an address outside gateway.proxy_protocol"'
}
"""The logged reason for unparsable input while the PROXY protocol is on. It names two causes, because HAProxy cannot
distinguish invalid HTTP from a PROXY header that an unlisted address has sent."""

_BODY = f"var({Var.BODY}),json(utf8s)"


def log_lines(gateway: GatewaySpec, *, returned: bool) -> Iterator[Words]:
    """Yield the access log's format and target, and the rules that save values for it: the arrival time (which bans
    also use), the original path, and the start of the body.

    - `returned`: the requests come from the relay or another gateway, so the log names the address that originally
      connected, and the id of the WebSocket that carried the call.
    """
    options = gateway.settings.gateway
    yield from arrival_lines(gateway)
    if options.access_log or gateway.policies:
        # Any response from a server is logged as "served", unless a later rule overrides the verdict.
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
    path = "path,nodegate_logged_path" if gateway.policies else "path,bytes(0,256)"
    yield set_var(Var.PATH, path)
    if gateway.policies and not gateway.all_guarded:
        # The guard makes no decision for a pool without a policy, so this rule supplies the call's log fields instead.
        yield words(
            "http-after-response",
            f"set-var-fmt({Var.DECISION})",
            call_fields(),
            "if",
            *unless_found(Var.DECISION),
        )
    yield words(
        "log", f"fd@{DESCRIPTOR}", "len", MAX_LINE_BYTES + 6 * bodies, "format", "raw", "local0", "info"
    )
    yield words("log-format", _line(fields))
    error_fields = dict(NO_REQUEST)
    if options.proxy_protocol:
        error_fields |= _FORGED_PROXY_HEADER
    yield words("error-log-format", _line(error_fields))


def arrival_lines(gateway: GatewaySpec, *when: str) -> Iterator[Words]:
    """Yield the rules that save the request's arrival time and the start of its body. Frontends repeat them after a
    wait for the body, so that the time of the upload does not count towards the method's timeout."""
    options = gateway.settings.gateway
    if options.access_log or gateway.policies:
        yield set_var(Var.ARRIVAL, "date(0,ms)", *when)
    if options.access_log and options.log_bodies:
        # Runs of 27 or more trytes (IOTA's encoding of addresses and hashes) reveal who owns what, so they are
        # redacted.
        start = f"req.body,bytes(0,{options.log_bodies})"
        yield set_var(Var.BODY, f"{start},regsub([A-Z9]{{27}}[A-Z9]*,~,g)", *when)


def _call(gateway: GatewaySpec) -> dict[str, str]:
    """Return the access log's fields for the client, the call and the node. Values that are the same for all requests
    are written as constants."""
    fields = {"client": _unescaped(f"var({gateway.client})"), "node": _unescaped(gateway.node)}
    if gateway.sole_pool:
        fields["pool"] = f'"{gateway.sole_pool}"'
    if gateway.uniform:
        fields["kind"] = f'"{gateway.policies[0].kind}"'
    if gateway.policies:
        fields["time"] = _unescaped(f"var({Var.ARRIVAL}),nodegate_time")
        unknown = UNKNOWN_CALL.replace('"', '\\"')
        fields[""] = f'%[var({Var.DECISION},"{unknown}"),{from_guard("call").partition(",")[2]}]'
    else:
        fields["kind"] = '"-"'
        fields[""] = call_fields(f"var({Var.TRACE})")
    return fields


def _line(fields: Mapping[str, str]) -> str:
    return "{" + ",".join(f'"{name}":{value}' if name else value for name, value in fields.items()) + "}"
