"""Rules for *referrals*, in which HAProxy leaves a routing decision to the relay (`nodegate.relay.routing`).

The guard's converters pass most requests and responses without Lua. For the others, Lua sends the relay the request,
the response and the nodes' state, and carries out its instruction. See docs/decisions/failover.md."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from nodegate.haproxy.config.firewall.policies import MAX_BUFFERED_BYTES, MAX_HISTORY_BYTES
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, if_found, set_var
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.headers import REFERRAL, WAITED
from nodegate.haproxy.contract.referrals import RECORD_PATH
from nodegate.haproxy.contract.variables import Var
from nodegate.model.lanes import HISTORY_LANE, UPGRADE_LANE

IS_REJECTED = cond(f"var({Var.IN_DOUBT})", "-m", "str", "=")
"""The condition that the response is not accepted yet: a check of it is unfinished, or the relay has made a decision on
it that HAProxy will carry out in the `http-response` phase."""


@dataclass(frozen=True, slots=True)
class Referrals:
    """Builds the rules with which one lane asks the relay for routing decisions."""

    arguments: Words
    """The lane's settings, as arguments for each Lua action: the relay's socket, the number of retries, the size limit
    of a response that the relay supplies, and flags such as `sticky,grpc`."""

    def action(self, phase: str, name: str, *when: str) -> Words:
        return words(phase, f"lua.nodegate_{name}", *self.arguments, *(("if", *when) if when else ()))

    def review(self, check: str, *when: str) -> Words:
        """A rule that runs the named `check` of `reviews.lua` under the condition `when`, and asks the relay if the
        response fails that check."""
        return words("tcp-response", "content", "lua.nodegate_review", check, *self.arguments, "if", *when)


def has_referrals(gateway: GatewaySpec, pool: str, lane: str) -> bool:
    return gateway.guarded.of(pool) is not None and lane not in {HISTORY_LANE, UPGRADE_LANE}


def referrals_of(
    gateway: GatewaySpec, pool: str, retries: int, *, is_sticky: bool, is_hurried: bool
) -> Referrals:
    """Create the builder for a lane's rules that call the relay.

    - `is_sticky`: the lane balances by hash, so that a retry can be steered.
    - `is_hurried`: HAProxy's `inspect-delay` in the lane is only two seconds, so the relay must decide quickly."""
    policy = gateway.guarded.of(pool)
    has_room = policy is not None and policy.buffer > MAX_HISTORY_BYTES
    traffic = gateway.traffic_of(pool)
    traits = {"sticky": is_sticky, "hurried": is_hurried, "grpc": traffic.grpc, "paid": traffic.paid}
    names = ",".join(name for name, applies in traits.items() if applies) or "-"
    max_bytes = MAX_HISTORY_BYTES if has_room else MAX_BUFFERED_BYTES
    return Referrals(words(gateway.paths.requests_socket, retries, max_bytes, names))


def keeping_lines(gateway: GatewaySpec, pool: str) -> Iterator[Words]:
    """Rules that copy the request into variables so that the relay can resend it: HAProxy drops the request once a node
    responds. They must precede the rewriting of the path."""
    traffic = gateway.traffic_of(pool)
    if traffic.method_key is None:
        # `|` is escaped, because it separates the fields that the guard gets for monotonic reads.
        yield set_var(Var.TARGET, 'pathq,regsub("[|]","%7C",g)')
    if traffic.grpc:
        return
    if traffic.method_key is None:
        yield set_var(Var.HEADERS, "req.hdrs")
    # Keep only a complete body. For a chunked one, `req.body_size` covers only the part received so far.
    is_whole = (*cond("req.body_size", "le", MAX_BUFFERED_BYTES), *cond("internal.htx.has_eom"))
    yield set_var(Var.RESEND, "req.body", *is_whole)


def header_lines() -> tuple[Words, ...]:
    """Return the rules that read two internal headers of a request from the relay, before they are removed: how long
    the request has waited for lagging nodes, and whether it is a copy sent to fetch a second node's response. Such a
    copy is kept out of the access log, which has the original."""
    waited = f"%[var({Var.WAITED})]"
    return (
        set_var(Var.WAITED, f"req.hdr({WAITED})"),
        set_var(Var.HAS_EXECUTOR, "int(1)", *if_found(Var.WAITED)),
        words("http-after-response", "set-header", WAITED, waited, "if", *if_found(Var.HAS_EXECUTOR)),
        set_var(Var.REFERRED, f"req.hdr({REFERRAL})"),
        words("http-request", "set-log-level", "silent", "if", *if_found(Var.REFERRED)),
    )


def admission_line() -> Words:
    """Return the rule that lets a request skip the remaining firewall rules if it is a copy that the relay sends to
    fetch a second node's response. The original has already counted against the rate limits and the API key's quota."""
    return words("http-request", "allow", "if", *if_found(Var.REFERRED))


def record_line() -> Words:
    """The rule with which the frontend `reads` responds to the relay's queries about nodes: which are up, and which
    blocks they have (`record.lua`)."""
    is_query = (*cond("path", RECORD_PATH), *cond(f"req.hdr({REFERRAL})", "-m", "found"))
    return words("http-request", "use-service", "lua.nodegate_record", "if", *is_query)
