"""Routes `GET …/nodegate/usage`, by which a client reads its API key's usage, to the daemon
(`gateway.api_keys.own_usage`).

The guard checks the key, and then refuses the request for its method or path. So these rules are in the refusals'
backend, where they cost admitted requests nothing, and they are reached whatever the key's quota.
"""

from __future__ import annotations

from nodegate.haproxy.config.firewall.api_keys import IF_POOL_KEY
from nodegate.haproxy.config.firewall.counters import RATES, TRACK_RATE, TRACK_SHORT
from nodegate.haproxy.config.firewall.policies import EnforcedPolicy
from nodegate.haproxy.config.firewall.sharing import own_key
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, from_guard, if_guard, if_outcome, unless_found
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.decision import Outcome, RefusalField
from nodegate.haproxy.contract.variables import Var

PATH = "/nodegate/usage"
TRUSTED_PATH = "/nodegate/trusted"
"""The path that responds with 204 if the caller is exempt from this gateway's limits. Another gateway's registration
page probes it."""
KEY_NAME_HEADER = "x-nodegate-key-name"
MAX_CONNECTIONS = 8
POOL_READS_PER_10S = 10

_AFTER_KEY_CHECK = ("http-method", "path-unknown", "header-required")
"""The rules by which the guard refuses a usage request after it has accepted the client and its API key."""


def lines(gateway: GatewaySpec, policy: EnforcedPolicy) -> tuple[Words, ...]:
    """Return the lines that pass a usage request from the refusals' backend to the daemon. They must follow the check
    for bans. The request counts against its API key's rate limit, which protects the daemon."""
    here = (
        *cond("method", "GET"),
        *cond("path_end", PATH),
        # A ban or an exceeded rate limit would have set the rule.
        *unless_found(Var.RULE),
        *if_outcome(Outcome.REFUSED),
        *cond(f"var({Var.DECISION}),field({RefusalField.RULE},|)", "-m", "str", *_AFTER_KEY_CHECK),
        "!",
        *cond(from_guard("api_key"), "-m", "str", "--", "-"),
    )
    socket = f"unix@{gateway.paths.usage_socket}"
    is_trusted = (*cond("path_end", TRUSTED_PATH), "!", *if_guard("account"))
    return (
        words("http-request", "return", "status", 204, "if", *is_trusted),
        *_pool_lines(gateway),
        words("http-request", f"sc-add-gpc(0,{TRACK_SHORT})", policy.refused_units, "if", *here),
        words("http-request", "set-header", KEY_NAME_HEADER, f"%[{from_guard('api_key')}]", "if", *here),
        words("http-request", "allow", "if", *here),
        words("timeout", "server", "15s"),
        words("retries", 0),
        # This uses `server-template`, because `server` lines are reserved for nodes.
        words("server-template", "usage", 1, socket, "maxconn", MAX_CONNECTIONS),
    )


def _pool_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """Let a pool that this gateway has joined as a volunteer read its usage a few times beyond its rate limit. The pool
    must be able to learn of a lowered limit while it exceeds that limit."""
    is_over = (*cond("path_end", PATH), *cond(f"var({Var.RULE})", "-m", "beg", "budget-"), *IF_POOL_KEY)
    entry = own_key(f"{from_guard('account')},concat(|usage)", gateway.guarded.sharing)
    is_rare = cond(f"sc_gpc0_rate({TRACK_RATE})", "le", POOL_READS_PER_10S)
    return (
        words("http-request", f"track-sc{TRACK_RATE}", entry, "table", RATES, "if", *is_over),
        words("http-request", f"sc-inc-gpc0({TRACK_RATE})", "if", *is_over),
        words("http-request", f"unset-var({Var.RULE})", "if", *is_over, *is_rare),
    )
