"""Refuses request trailers: they would reach a node without passing the policy's rules for headers.

Only a body without Content-Length can carry trailers to a node. The guard sends those that exceed HAProxy's buffer to
the relay, which drops the trailers, and marks the others for these rules. Before 3.2, HAProxy can neither drop nor read
trailers. They show as bytes in its buffer that belong to neither the request line, the headers nor the body.
"""

from __future__ import annotations

from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import IS_GRPC_POOL, cond, if_found, if_outcome, set_var
from nodegate.haproxy.config.language.syntax import Words
from nodegate.haproxy.contract.decision import Outcome
from nodegate.haproxy.contract.variables import Var

_HEADER_OVERHEAD = len(": \r\n")
"""Bytes per header that the sample `req.hdrs` includes, but HAProxy's buffer does not store. Trailers are detected by
comparing the two sizes, so these bytes are subtracted. The empty line that ends `req.hdrs` needs no correction, because
the buffer has two end markers of the same total size."""


def refusal_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """Return the rules that refuse a request without Content-Length if it has HTTP trailers, or might have some because
    its end did not fit into HAProxy's buffer. gRPC calls and WebSockets are exempt, because their requests stay
    open."""
    unsized = (
        *if_outcome(Outcome.EXTRA_RULES),
        "!",
        *cond("req.hdr(content-length)", "-m", "found"),
        "!",
        *cond("req.hdr(upgrade)", "-m", "found"),
    )
    if gateway.grpc:
        unsized += ("!", IS_GRPC_POOL)
    parts = ("internal.htx_blk.size(first)", "req.hdrs,length", "req.body_len")
    surplus = cond(f"internal.htx.data,sub({Var.SIZE})", "gt", 0)
    return (
        set_var(Var.SIZE, f"req.fhdr_cnt,mul(-{_HEADER_OVERHEAD})", *unsized),
        *(set_var(Var.SIZE, f"{part},add({Var.SIZE})", *if_found(Var.SIZE)) for part in parts),
        set_var(Var.RULE, "str(trailers)", *if_found(Var.SIZE), *surplus),
        set_var(Var.RULE, "str(trailers)", *if_found(Var.SIZE), "!", *cond("internal.htx.has_eom")),
    )
