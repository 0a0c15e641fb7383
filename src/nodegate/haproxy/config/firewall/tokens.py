"""Routes requests with a token (JWT) to the node that issued it, because no other node accepts it.

The token names the node. HAProxy only reads it; the node verifies it.
"""

from __future__ import annotations

from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.language.conditions import (
    if_found,
    if_lane,
    set_var,
    stop_if_refused,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.paths import map_reference
from nodegate.haproxy.contract.variables import Var
from nodegate.model.lanes import ISSUER_LANE
from nodegate.model.runtime_maps import ISSUERS


def is_enabled(guarded: GuardedPools) -> bool:
    return any(ISSUER_LANE in guarded.lanes(pool) for pool in guarded.names)


def issuer_lines(guarded: GuardedPools) -> tuple[Words, ...]:
    """Look up the server of the node that issued the request's JWT, and refuse the request if there is none."""
    if not is_enabled(guarded):
        return ()
    needed = if_lane(ISSUER_LANE)
    issuer = (
        f"http_auth_bearer,jwt_payload_query('$.iss'),concat(/,{Var.POOL}),map_str({map_reference(ISSUERS)})"
    )
    return (
        set_var(Var.ISSUER, issuer, *needed),
        set_var(Var.RULE, "str(token)", *needed, *unless_found(Var.ISSUER)),
        stop_if_refused(),
    )


def server_lines(lane: str) -> tuple[Words, ...]:
    """Return the rule that sends a request to the node that issued its JWT. All servers in the lane for such requests
    have weight 0, so there is no failover if that node is down."""
    if lane != ISSUER_LANE:
        return ()
    return (words("use-server", f"%[var({Var.ISSUER})]", "if", *if_found(Var.ISSUER)),)
