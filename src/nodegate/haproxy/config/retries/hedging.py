"""Hedging: a request that waits too long at its node is sent to another one, once.

HAProxy cannot have a request at two nodes, so it closes the connection to the first, which triggers a retry. A plain
read is hedged when it exceeds its method's hedge delay, which the guard derives from recent response times
(`guard/latency`). Other requests may be heavy, so they are moved only if their node hangs.

To notice a slow request, HAProxy needs a short `inspect-delay`. But the same delay limits all of a backend's
`tcp-response` checks. If a faulty response arrives after it, HAProxy can no longer retry, and the relay has to resend
the request. Therefore only the default lane, `read`, hedges. In the other lanes, whose calls may take long, the daemon
moves requests away from hung nodes (see `runtime.release`)."""

from __future__ import annotations

from dataclasses import dataclass

from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, if_found, if_guard, set_var, unless_found
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.paths import HUNG_SERVERS, map_reference
from nodegate.haproxy.contract.variables import Var
from nodegate.model.lanes import HISTORY_LANE, MAIN_LANE, UPGRADE_LANE

CHECK_DELAY = "2s"
"""How long a request waits for its response before HAProxy checks for the last time whether to move it to another node.
This leaves the daemon time to detect a hung node and report it to HAProxy, which takes a second, or two with 1,000
nodes (`nodegate.daemon.hanging`)."""

IS_DUE = (
    *if_found(Var.HEDGE_AT),
    *cond(f"date(0,ms),sub({Var.HEDGE_AT}),set-var({Var.OVERDUE})", "-m", "found"),
    *cond(f"var({Var.OVERDUE})", "ge", 0),
)
"""The condition that the hedge timer has expired. It stores the time since then in a variable, and tests that. If a
condition compared `date` directly, HAProxy would delay the response until the condition became true."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Hedging:
    """A lane's rules for hedging. HAProxy warns about TCP rules that follow HTTP rules, so `timer` and `check` must
    come first."""

    timer: tuple[Words, ...] = ()
    """Rules that start the hedge timer, and act when it expires. They precede all rules that wait for the response."""
    check: tuple[Words, ...] = ()
    """Rules that may move a request to another node if it still has no response after two seconds (`CHECK_DELAY`). They
    follow the rules that wait for the response."""
    latency: tuple[Words, ...] = ()
    """Rules that measure response times, and set the request's hedge delay."""


def hedging_of(gateway: GatewaySpec, pool: str, lane: str, repeatable: tuple[Words, ...]) -> Hedging:
    """Build a lane's hedging rules. `repeatable` lists alternative conditions under which a request may be sent
    again."""
    is_guarded = gateway.guarded.of(pool) is not None
    latency: tuple[Words, ...] = ()
    if is_guarded and lane not in {HISTORY_LANE, UPGRADE_LANE}:
        latency = _record_lines(gateway)
    # Only retryable requests in the default lane are hedged, and never over HTTP/2: hedging closes the connection to
    # the slow node, which would also end the other requests on it.
    if (
        lane != MAIN_LANE
        or not repeatable
        or gateway.pool(pool).retries == 0
        or gateway.traffic_of(pool).http2
    ):
        return Hedging(latency=latency)
    moved = if_found(Var.MOVED)
    has_responded = cond("status", "-m", "found")
    wait = [words("tcp-response", "inspect-delay", CHECK_DELAY), _on_response("accept", *has_responded)]
    if is_guarded:
        wait.append(words("tcp-response", "content", f"set-var({Var.IN_DOUBT})", "srv_name"))
    wait.append(_on_response("accept", *moved))
    hangs = cond(f"srv_name,map_str({map_reference(HUNG_SERVERS)})", "-m", "found")
    leave_hung = [_on_response(f"set-var({Var.MOVED}) int(1)", *hangs, *each) for each in repeatable]
    leave_hung.append(_on_response("close", *moved))
    if not is_guarded:
        # In a pool without a policy, the rules that move requests away from a hung node are only for HAProxy 3. On
        # HAProxy 2, the daemon moves them instead, by ending their streams (`protocol.streams`).
        check = (words(".if", "version_atleast(3.0)"), *wait, *leave_hung, words(".endif"))
        return Hedging(check=check, latency=latency)

    # Pools with third parties do not hedge, because HAProxy could send the hedge to any third party.
    if gateway.traffic_of(pool).third_parties:
        return Hedging(check=(*wait, *leave_hung), latency=latency)
    hedge = _if_hedged(gateway)
    delay = f"str(),{_request_fields()},nodegate_hedge_delay"
    return Hedging(
        timer=(timer_line(), _on_response("close", *IS_DUE, *hedge)),
        # When the `inspect-delay` expires, HAProxy may also hedge a read for which the guard had set no hedge delay.
        check=(*wait, _on_response("close", *hedge), *leave_hung),
        latency=(*latency, set_var(Var.HEDGE_DELAY, delay, *if_guard("has_timers"), *if_guard("idempotent"))),
    )


def timer_line() -> Words:
    """Return the rule that starts the hedge timer for a request that has a `Var.HEDGE_DELAY`."""
    start = cond(f"date(0,ms),add({Var.HEDGE_DELAY}),set-var({Var.HEDGE_AT})", "-m", "found")
    return _on_response("lua.nodegate_hedge_timer", *if_found(Var.HEDGE_DELAY), *start)


def _if_hedged(gateway: GatewaySpec) -> Words:
    """Return the condition under which HAProxy hedges a waiting request now. When it matches, it has two side effects:
    the guard counts the hedge against its limit on hedges, and the request is flagged so that it is not moved again."""
    start = f"{gateway.node},{_request_fields()},nodegate_start_hedge,set-var({Var.MOVED})"
    return (
        *if_guard("idempotent"),
        *cond("lua.nodegate_may_hedge", "-m", "found"),
        *cond(start, "-m", "found"),
    )


def _record_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """Return the rules that report the nodes' response times to the guard, for a sample of clients' requests. Hedged
    requests are skipped, because their wait was recorded for the slow node when they were hedged.

    Queues, handshakes and earlier attempts are left out, because they depend on other clients and other nodes."""
    sampled = cond("be_name,nodegate_sampled", "-m", "found")
    is_timed = (*sampled, *if_found(Var.ARRIVAL), *unless_found(Var.MOVED))
    sent_at = cond(f"date(0,ms),sub({Var.RESPONSE_MS}),set-var({Var.SENT_AT})", "-m", "found")
    record = f"{gateway.node},{_request_fields(Var.SENT_AT)},nodegate_record_latency"
    return (
        # HAProxy 2.8 has the response time only as a log variable.
        words("http-response", f"set-var-fmt({Var.RESPONSE_MS})", "%Tr", "if", *is_timed),
        words("http-response", f"set-var({Var.STORED})", record, "if", *if_found(Var.RESPONSE_MS), *sent_at),
    )


def _request_fields(start: Var = Var.ARRIVAL) -> str:
    """HAProxy converters that append `|POOL|START|DECISION` to a node's id, which gives the input of the guard's
    latency functions (`guard/latency/binding.zig`). `start` is the variable with the request's start time."""
    return ",".join(f"concat(|,{name})" for name in (Var.POOL, start, Var.DECISION))


def _on_response(action: str, *when: str) -> Words:
    return words("tcp-response", "content", *action.split(), "if", *when)
