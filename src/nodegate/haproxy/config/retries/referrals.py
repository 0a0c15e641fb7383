"""Referrals: whatever a lane cannot decide at once, it leaves to the relay (`nodegate.relay.routing`).

The guard's converters pass most requests and responses without Lua. For the others, Lua sends the relay the request, the response
and the record of the nodes, and carries out its instruction. See docs/decisions/failover.md.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from nodegate.common.model.lanes import HISTORY_LANE, UPGRADE_LANE
from nodegate.haproxy.config.firewall.policies import MAX_BUFFERED_BYTES, MAX_HISTORY_BYTES
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, if_found, set_var
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.headers import REFERRAL, WAITED
from nodegate.haproxy.contract.referrals import RECORD_PATH
from nodegate.haproxy.contract.variables import Var

IS_REJECTED = cond(f"var({Var.IN_DOUBT})", "-m", "str", "=")
"""The condition that an earlier rule has referred the response, and `nodegate_finish` is to carry out the instruction."""


@dataclass(frozen=True, slots=True)
class Referrals:
    """The actions of one lane. `arguments` are `LANE` of `referrals.lua`."""

    arguments: Words

    def action(self, phase: str, name: str, *when: str) -> Words:
        return words(phase, f"lua.nodegate_{name}", *self.arguments, *(("if", *when) if when else ()))

    def review(self, check: str, *when: str) -> Words:
        """A rule that refers a response under this condition, if Lua's `check` doubts it too."""
        return words("tcp-response", "content", "lua.nodegate_review", check, *self.arguments, "if", *when)


def has_referrals(gateway: GatewaySpec, pool: str, lane: str) -> bool:
    return gateway.guarded.of(pool) is not None and lane not in {HISTORY_LANE, UPGRADE_LANE}


def referrals_of(
    gateway: GatewaySpec, pool: str, retries: int, *, is_sticky: bool, is_hurried: bool
) -> Referrals:
    """A lane `is_sticky` if it balances by hash, and `is_hurried` if its inspection of responses ends early."""
    policy = gateway.guarded.of(pool)
    has_room = policy is not None and policy.buffer > MAX_HISTORY_BYTES
    traffic = gateway.traffic_of(pool)
    traits = {"sticky": is_sticky, "hurried": is_hurried, "grpc": traffic.grpc, "paid": traffic.paid}
    names = ",".join(name for name, applies in traits.items() if applies) or "-"
    max_bytes = MAX_HISTORY_BYTES if has_room else MAX_BUFFERED_BYTES
    return Referrals(words(gateway.paths.requests_socket, retries, max_bytes, names))


def keeping_lines(gateway: GatewaySpec, pool: str) -> Iterator[Words]:
    """Keep what it takes to send the request again: it is gone once a node responds. Must precede the rewriting of its path."""
    traffic = gateway.traffic_of(pool)
    if traffic.method_key is None:
        yield set_var(Var.TARGET, 'pathq,regsub("[|]","%7C",g)')  # a ticket's fields are separated by that
    if traffic.grpc:
        return
    if traffic.method_key is None:
        yield set_var(Var.HEADERS, "req.hdrs")
    # A larger body is not fully buffered.
    yield set_var(Var.RESEND, "req.body", *cond("req.body_size", "le", MAX_BUFFERED_BYTES))


def header_lines() -> tuple[Words, ...]:
    """For the frontend `calls`, before it removes the relay's headers. The first trip of a referred request logs it."""
    waited = f"%[var({Var.WAITED})]"
    return (
        set_var(Var.WAITED, f"req.hdr({WAITED})"),
        set_var(Var.HAS_EXECUTOR, "int(1)", *if_found(Var.WAITED)),
        words("http-after-response", "set-header", WAITED, waited, "if", *if_found(Var.HAS_EXECUTOR)),
        set_var(Var.REFERRED, f"req.hdr({REFERRAL})"),
        words("http-request", "set-log-level", "silent", "if", *if_found(Var.REFERRED)),
    )


def admission_line() -> Words:
    """That first trip has also counted it for methods, rate limits and API keys."""
    return words("http-request", "allow", "if", *if_found(Var.REFERRED))


def record_line() -> Words:
    """For the frontend `reads`: serve the record of the nodes."""
    is_query = (*cond("path", RECORD_PATH), *cond(f"req.hdr({REFERRAL})", "-m", "found"))
    return words("http-request", "use-service", "lua.nodegate_record", "if", *is_query)
