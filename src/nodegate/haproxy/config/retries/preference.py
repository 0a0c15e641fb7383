"""Hands calls with `prefer_trusted` to the relay, in pools with third parties.

The relay chooses each attempt's node (`relay/requests/sending/preference.py`), and states that in the header
`PREFERENCE`. An attempt at a trusted node takes the lane's backend without third parties (`backend.credentials`), so
HAProxy's own retries cannot leave those nodes. So does a call that bypasses the relay, because that is down or full.

After such a transaction, the client's next requests go to the same node (`backend.writers`). They are *diverted*, and
return to the client's sticky node after an error."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from nodegate.haproxy.config.backend.credentials import NAMES_TRUSTED_NODE
from nodegate.haproxy.config.backend.writers import PREFERRED_WRITE
from nodegate.haproxy.config.firewall.policies import EnforcedPolicy
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    acl_lines,
    cond,
    from_guard,
    if_equals,
    if_found,
    if_guard,
    if_route,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Backend, Words, words
from nodegate.haproxy.config.relay import finalized, grpc, unbuffered
from nodegate.haproxy.contract.attempts import Preference
from nodegate.haproxy.contract.decision import Outcome, Part, Route, TrustNeed
from nodegate.haproxy.contract.errors import Style
from nodegate.haproxy.contract.headers import PREFERENCE
from nodegate.haproxy.contract.limits import MAX_PREFERRED_IN_RELAY
from nodegate.haproxy.contract.variables import Var

BACKEND = "bodies:preferred."
"""The name prefix of the backends that hand these calls to the relay, one per policy."""

_BYPASSES = "bypasses_relay"

_IS_UNDIRECTED = if_equals(Var.PREFERENCE, Preference.TRUSTED)

IS_DIRECTED = (*if_found(Var.PREFERENCE), "!", *_IS_UNDIRECTED)
"""The condition that the relay has said which node is to get this attempt."""

_IS_PREFERRED = if_equals(Var.TRUST, TrustNeed.PREFERRED)


def applies(gateway: GatewaySpec, policy: EnforcedPolicy) -> bool:
    """Whether the policy needs a backend for these calls. Those of gRPC have their own (`relay.grpc`)."""
    is_mixed = any(gateway.guarded.names[pool] == policy.name for pool in gateway.mixed)
    return is_mixed and policy.style is not Style.GRPC


def header_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rule that reads the relay's choice. It must precede the removal of internal headers."""
    if gateway.mixed:
        yield set_var(Var.PREFERENCE, f"req.fhdr({PREFERENCE})")


def handover_lines(gateway: GatewaySpec, *, returned: bool) -> Iterator[Words]:
    """Yield the rules that send a call to the relay unless that is full, and otherwise to the trusted nodes. They must
    follow `credentials.trust_lines`.

    - `returned`: the requests come from the relay. Those without a decision, such as a WebSocket's calls and the parts of
      a batch, go there again, because it does not know yet that they prefer trusted nodes."""
    if not gateway.mixed:
        return
    yield set_var(Var.PREFERENCE, f"str({Preference.TRUSTED})", *_IS_PREFERRED, *unless_found(Var.PREFERENCE))
    # The exceptions are named ACLs, because HAProxy limits the number of words in a line.
    yield words("acl", _BYPASSES, "req.body_size", "gt", unbuffered.MAX_RELAYED_REST_BYTES)
    if returned:
        # A call that has bypassed the relay lacks its decision only if its buffer was full, so it cannot loop.
        yield words("acl", _BYPASSES, "internal.htx.free", "lt", finalized.MIN_FREE_BYTES)
        for name in (Var.DECIDED, Var.TRIED, Var.PICK):
            yield words("acl", _BYPASSES, f"var({name})", "-m", "found")
    for number, policy in enumerate(gateway.policies):
        if not applies(gateway, policy) or (returned and policy.is_rest):
            continue
        when = [*_IS_UNDIRECTED, *gateway.under(policy), *grpc.if_admitted(), f"!{_BYPASSES}"]
        when += cond(f"be_conn({BACKEND}{policy.name})", "lt", MAX_PREFERRED_IN_RELAY)
        if streams := sorted(name for name, lane in policy.lanes.items() if lane.streams):
            yield from acl_lines(f"streams:{number}", from_guard(Part.LANE), "str", streams)
            when.append(f"!streams:{number}")
        yield set_var(Var.DECISION, f"var({Var.DECISION}),regsub(^..,{Outcome.FAN_OUT})", *when)


def if_handed_over() -> Words:
    return (*_IS_PREFERRED, *if_route(Route.NODE, Route.HELD))


def backend(gateway: GatewaySpec, policy: EnforcedPolicy, relay: Backend) -> Backend:
    """Return the variant of the backend `relay` for these calls. A call bypasses a relay that refuses the connection.
    If the relay dies with the call, only a read is sent again, because a node may have a payment already."""
    once = words("http-request", "disable-l7-retry")
    # In a REST API, one idempotent method may carry both reads and payments.
    if not policy.is_rest:
        once += (
            "unless",
            *if_guard(Part.IDEMPOTENT),
            "!",
            *cond(from_guard(Part.CLASS), "-m", "str", "write"),
        )
    bypassing = finalized.with_fallback(gateway, policy, relay, reuses=False)
    return replace(bypassing, name=BACKEND + policy.name, lines=(once, *bypassing.lines))


def lane_lines(*, is_trusted: bool) -> Iterator[Words]:
    """Yield the rules that mark a diverted request, and save the key of the client's sticky session.

    - `is_trusted`: the backend has no third parties, so no request can return to one. It leaves the retries of an
      attempt at a named node to the relay. HAProxy's own would return to a node that has just lost the call."""
    own_key = f"var({Var.HASH_KEY})"
    if is_trusted:
        yield set_var(Var.UNBUFFERED, "int(1)", *cond(*NAMES_TRUSTED_NODE))
        yield words("http-request", "disable-l7-retry", "if", *cond(*NAMES_TRUSTED_NODE))
    else:
        last_write = f"{own_key},concat({PREFERRED_WRITE}|,{Var.POOL}),nodegate_last_write"
        # The gateway's own calls have no arrival time, and pinned requests need the node that the relay has chosen.
        is_routable = (*if_found(Var.ARRIVAL), *unless_found(Var.PINNED), *unless_found(Var.PREFERENCE))
        yield set_var(Var.DIVERTED, "int(1)", *cond(last_write, "-m", "found"), *is_routable)
    yield set_var(Var.OWN_KEY, own_key, *if_found(Var.DIVERTED), "or", *_IS_PREFERRED)
