"""Routes `GET …/nodegate/usage`, by which a client reads its API key's usage, to the daemon
(`keys.usage.own`).

The guard checks the key, and then refuses the request, because the path is not part of the nodes' API. So these rules
intercept it in the backend that sends refusals. There they cost admitted requests nothing, and work even if the key's
quota is used up.
"""

from __future__ import annotations

from nodegate.haproxy.config.firewall.api_keys import IF_POOL_KEY
from nodegate.haproxy.config.firewall.counters import RATES, TRACK_RATE, TRACK_SHORT
from nodegate.haproxy.config.firewall.policies import EnforcedPolicy
from nodegate.haproxy.config.firewall.sharing import own_key
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, from_guard, if_guard, if_outcome, unless_found
from nodegate.haproxy.config.language.responses import return_action
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.decision import Outcome, RefusalField
from nodegate.haproxy.contract.variables import Var

PATH = "/nodegate/usage"
TRUSTED_PATH = "/nodegate/trusted"
"""The path that responds with 204 if the caller is exempt from this gateway's limits. When this gateway joins another
gateway's pool as a third-party node, that gateway requests the path to find out whether it is exempt."""
KEY_NAME_HEADER = "x-nodegate-key-name"
MAX_CONNECTIONS = 8
POOL_READS_PER_10S = 10

_AFTER_KEY_CHECK = ("http-method", "path-unknown", "header-required")
"""The names of the firewall rules by which the guard refuses `GET /nodegate/usage` merely because it is not part of the
nodes' API. The guard checks them after the API key, so such a refusal shows that the key is valid. HAProxy then passes
the request to the daemon instead of sending the error."""


def lines(gateway: GatewaySpec, policy: EnforcedPolicy) -> tuple[Words, ...]:
    """Return the lines that pass `GET /nodegate/usage` to the daemon, from the backend that would otherwise refuse it.
    They must follow the check for bans. The request counts against its API key's rate limit, which protects the
    daemon."""
    here = (
        *cond("method", "GET"),
        *cond("path_end", PATH),
        # A client that is banned or over a rate limit has `txn.rule` set, and may not read its usage.
        *unless_found(Var.RULE),
        *if_outcome(Outcome.REFUSED),
        *cond(f"var({Var.DECISION}),field({RefusalField.RULE},|)", "-m", "str", *_AFTER_KEY_CHECK),
        "!",
        *cond(from_guard("api_key"), "-m", "str", "--", "-"),
    )
    socket = f"unix@{gateway.paths.usage_socket}"
    is_trusted = (*cond("path_end", TRUSTED_PATH), "!", *if_guard("account"))
    return (
        words("http-request", *return_action(204, {}), "if", *is_trusted),
        *_pool_lines(gateway),
        words("http-request", f"sc-add-gpc(0,{TRACK_SHORT})", policy.refused_units, "if", *here),
        words("http-request", "set-header", KEY_NAME_HEADER, f"%[{from_guard('api_key')}]", "if", *here),
        words("http-request", "allow", "if", *here),
        words("timeout", "server", "15s"),
        words("retries", 0),
        # This uses `server-template`, because nodegate takes every `server` line for a node.
        words("server-template", "usage", 1, socket, "maxconn", MAX_CONNECTIONS),
    )


def _pool_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """Return the rules that let another gateway, which uses this one as a third-party node, call `GET /nodegate/usage`
    a few times beyond its rate limit. Otherwise it could not learn of a lowered limit while it exceeds that limit."""
    is_over = (*cond("path_end", PATH), *cond(f"var({Var.RULE})", "-m", "beg", "budget-"), *IF_POOL_KEY)
    entry = own_key(f"{from_guard('account')},concat(|usage)", gateway.guarded.sharing)
    is_rare = cond(f"sc_gpc0_rate({TRACK_RATE})", "le", POOL_READS_PER_10S)
    return (
        words("http-request", f"track-sc{TRACK_RATE}", entry, "table", RATES, "if", *is_over),
        words("http-request", f"sc-inc-gpc0({TRACK_RATE})", "if", *is_over),
        words("http-request", f"unset-var({Var.RULE})", "if", *is_over, *is_rare),
    )
