"""Closes the pools whose requests nothing could check. These rules precede the guard's."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import if_found, if_pools, set_var, set_var_fmt
from nodegate.haproxy.config.language.responses import JSON, UNCACHED, return_action
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract import errors
from nodegate.haproxy.contract.variables import Var


def refusal_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Refuse all requests for a pool whose policy cannot be loaded, or that requires a key without having a policy."""
    yield from _refusing(sorted(gateway.guarded.closed), 503, "pool-closed", errors.POOL_CLOSED)
    requires_key = gateway.settings.gateway.requires_key
    unchecked = [pool for pool in gateway.pools if requires_key(pool) and gateway.guarded.of(pool) is None]
    reason = "an API key is required, but this pool has no policy that could check one"
    yield from _refusing(unchecked, 401, "key-required", reason)


def _refusing(pools: Sequence[str], status: int, rule: str, reason: str) -> Iterator[Words]:
    if not pools:
        return
    for here in if_pools(pools):
        yield set_var(Var.RULE, f"str({rule})", *here)
    refused = if_found(Var.RULE)
    body = errors.body(errors.Style.PLAIN, status, f"{reason} (rule {rule})")
    response = return_action(status, UNCACHED | {"X-Nodegate-Rule": rule}, JSON, "string", body)
    yield set_var_fmt(Var.REASON, reason, *refused)
    yield set_var(Var.VERDICT, "str(refused)", *refused)
    yield words("http-request", *response, "if", *refused)
