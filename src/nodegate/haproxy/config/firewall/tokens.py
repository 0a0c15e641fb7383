"""Requests with a token (JWT) go to the node that issued it, because no other node takes it.

The node's name is in the token. HAProxy only reads it: whether the token is genuine is for the node to say.
"""

from __future__ import annotations

from nodegate.common.model.lanes import ISSUER_LANE
from nodegate.common.model.runtime_maps import ISSUERS
from nodegate.haproxy.config.firewall.policies import Guarded
from nodegate.haproxy.config.language.conditions import (
    if_found,
    if_lane,
    leave_if_ruled,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.paths import map_reference


def are_there(guarded: Guarded) -> bool:
    """Whether any pool has requests that need a token."""
    return any(ISSUER_LANE in guarded.lanes(pool) for pool in guarded.names)


def issuer_lines(guarded: Guarded) -> tuple[Words, ...]:
    """Find the server of the node that issued the token, and refuse the request where there is none."""
    if not are_there(guarded):
        return ()
    needed = if_lane(ISSUER_LANE)
    issuer = (
        f"http_auth_bearer,jwt_payload_query('$.iss'),concat(/,{Var.POOL}),map_str({map_reference(ISSUERS)})"
    )
    return (
        set_var(Var.ISSUER, issuer, *needed),
        set_var(Var.RULE, "str(token)", *needed, *unless_found(Var.ISSUER)),
        leave_if_ruled(),
    )


def server_lines(lane: str) -> tuple[Words, ...]:
    """The lane's choice of a server. All of them have the weight 0: when the issuer is out, no other node is asked."""
    if lane != ISSUER_LANE:
        return ()
    return (words("use-server", f"%[var({Var.ISSUER})]", "if", *if_found(Var.ISSUER)),)
