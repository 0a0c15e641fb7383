"""Bans: to which requests they apply, and the strikes that lead to them.

A strike is a refusal by one of the policy's `suspect` rules. It counts against the request's API key if it has a valid
one, and otherwise against its address (`guard/accounts.zig`). Too many strikes ban that key or address. A request with
a valid key ignores automatic bans of its address, but not a ban that an operator has set.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config.firewall.api_keys import IF_POOL_KEY
from nodegate.haproxy.config.firewall.counters import (
    BANS,
    CLIENTS_1M,
    KEY_BANS,
    TRACK_BAN,
    TRACK_LONG,
    TRACK_STRIKES,
)
from nodegate.haproxy.config.firewall.policies import EnforcedPolicy, limit
from nodegate.haproxy.config.firewall.sharing import own_key
from nodegate.haproxy.config.frontend.client_address import may_be_banned
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    cond,
    from_guard,
    if_equals,
    if_found,
    if_guard,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.decision import Part
from nodegate.haproxy.contract.variables import Var
from nodegate.model.clients import MIN_VALID_SURPLUS

_APPLIES = "address_ban_applies"
"""The name of the ACL that says whether a ban of the client's address applies to the request. It is a named ACL because
HAProxy cannot nest `or` within a condition in any other way."""

_KEY_CLIENT = f"var({Var.KEY_CLIENT_ID})"


def acl_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Declare the ACL that says whether an address's ban applies to a request: it does if the request is charged to the
    address instead of an API key, or if an operator has set the ban."""
    yield words("acl", _APPLIES, from_guard(Part.ACCOUNT), "-m", "reg", "[|][0-9a-f.:]+$")
    yield words("acl", _APPLIES, f"var({gateway.client_network}),table_gpc0({BANS})", "-m", "int", "eq", 0)


def if_address_banned(gateway: GatewaySpec) -> Words:
    """Return the condition that the request falls under a ban of its address. It never holds for clients that are
    exempt from limits. It uses an ACL that the frontend must declare with `acl_lines`."""
    return (*_if_banned(f"var({gateway.client_network})", BANS), *if_guard(Part.ACCOUNT), _APPLIES)


def if_ever_banned(client: str, table: str = BANS) -> Words:
    """Return the condition that the sample `client` has an entry in the table of bans, even an expired one."""
    return cond(f"{client},in_table({table})")


def if_banned_by_operator(network: str) -> Words:
    """Return the condition that an operator has banned the address in the sample `network`. Such a ban applies to all
    requests, so the condition works before any has arrived. `Var.SESS_BAN_END` must already be set from `ban_end`."""
    is_running = cond(f"date,sub({Var.SESS_BAN_END})", "lt", 0)
    return (*if_found(Var.SESS_BAN_END), *is_running, *cond(f"{network},table_gpc0({BANS})", "eq", 0))


def ban_end(client: str, table: str = BANS) -> str:
    """Return the sample for the end of a client's last ban, in seconds since 1970."""
    return f"{client},table_gpt0({table})"


def key_ban_conditions() -> Iterator[Words]:
    """Yield conditions, any of which means that the request's API key is banned. Frontends test them late, so that most
    requests without a key skip them."""
    for client in _with_whole_key(from_guard(Part.KEY_CLIENT_ID)):
        yield _if_banned(client, KEY_BANS)


def _with_whole_key(client: str) -> tuple[str, str]:
    """Return the samples for the two ids under which a client with an API key may be banned: `key:NAME/ADDRESS` for one
    user of a shared key, and `key:NAME` for all its users.

    Automatic bans of a shared key use the first form. The second is checked too, because the key may have been banned
    before it became shared.
    """
    return client, f"{client},field(1,/)"


def key_lines() -> Iterator[Words]:
    """Yield the rules that check whether an already refused request has a banned API key. If so, the error names the
    ban as its cause, instead of a rate limit, for example. The rules also save the key's client id for later rules."""
    yield set_var(Var.KEY_CLIENT_ID, from_guard(Part.KEY_CLIENT_ID))
    for client in _with_whole_key(_KEY_CLIENT):
        yield set_var(Var.RULE, "str(banned)", *_if_banned(client, KEY_BANS))


def retry_after_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Set a banned client's Retry-After to the remaining seconds of its ban. The rules must follow those from
    `key_lines`, which identify the API key."""
    address = _remaining_ms(f"var({gateway.client_network})", BANS)
    yield set_var(Var.RETRY, f"{address},div(1000)", *if_equals(Var.RULE, "banned"))
    for client in _with_whole_key(_KEY_CLIENT):
        yield set_var(
            Var.RETRY, f"{_remaining_ms(client, KEY_BANS)},div(1000)", *_if_banned(client, KEY_BANS)
        )


def strike_lines(gateway: GatewaySpec, policy: EnforcedPolicy) -> Iterator[Words]:
    """Yield the rules that count a client's suspicious refusals (strikes), and ban it if it has too many. They must
    follow those from `key_lines`, which identify the API key.

    An address's strikes are counted in the stick table entry for its rate limit. A client with an API key gets a
    separate entry, because its rate limit entry need not match what is banned: one key may have several such entries,
    or many users who share one.
    """
    yield from _excuse_lines(policy)
    # Requests during a ban do not extend it.
    is_strike = if_equals(Var.RULE, *(rule for rule in policy.suspect if rule != "banned"))
    is_strike += ("!", *IF_POOL_KEY, *unless_found(Var.EXCUSED))
    yield words("http-request", f"sc-inc-gpc(1,{TRACK_LONG})", "if", *is_strike)
    yield set_var(Var.REFUSALS, f"sc_gpc_rate(1,{TRACK_LONG})", *is_strike)
    is_keys_strike = (*if_found(Var.KEY_CLIENT_ID), *is_strike)
    entry = own_key(_KEY_CLIENT, gateway.guarded.sharing)
    yield words("http-request", f"track-sc{TRACK_STRIKES}", entry, "table", CLIENTS_1M, "if", *is_keys_strike)
    yield words("http-request", f"sc-inc-gpc(1,{TRACK_STRIKES})", "if", *is_keys_strike)
    yield set_var(Var.REFUSALS, f"sc_gpc_rate(1,{TRACK_STRIKES})", *is_keys_strike)
    yield from _ban_lines(gateway, policy)


def _excuse_lines(policy: EnforcedPolicy) -> Iterator[Words]:
    """Exempt a malformed request from counting towards a ban (`Var.EXCUSED`), if most of its client's requests are
    valid, or if it was cut off."""
    # Count the client's refusals, to work out whether most of its requests are valid. Refusals due to a ban are left
    # out: they hit valid requests too, so a client would come out of one ban looking abusive enough for the next.
    count = words("http-request", f"sc-inc-gpc(2,{TRACK_LONG})", "if", "!", *if_equals(Var.RULE, "banned"))
    yield count
    # A request that went through the relay has passed HAProxy twice, and counts twice in the client's request rate.
    # Count its refusal twice too, so that the share of refused requests stays correct.
    yield (*count, *if_found(Var.DECIDED))
    yield set_var(Var.REFUSED, f"sc_gpc_rate(2,{TRACK_LONG})")
    admitted = f"sc_http_req_rate({TRACK_LONG}),sub({Var.REFUSED})"
    is_mostly_valid = cond(f"{admitted},sub({Var.REFUSED})", "ge", MIN_VALID_SURPLUS)
    yield set_var(Var.EXCUSED, "bool(1)", *if_equals(Var.RULE, *policy.malformed), *is_mostly_valid)
    # Excuse a truncated upload. If the daemon has ended it or its connection has broken, it looks malformed only
    # because its end is missing.
    yield set_var(Var.REFUSED_BODY, "req.body_len", *if_found(Var.UPLOAD))
    is_cut_off = cond(f"req.hdr_val(content-length),sub({Var.REFUSED_BODY})", "gt", 0)
    yield set_var(
        Var.EXCUSED, "bool(1)", *if_found(Var.UPLOAD), *is_cut_off, *if_equals(Var.RULE, *policy.malformed)
    )


def _ban_lines(gateway: GatewaySpec, policy: EnforcedPolicy) -> Iterator[Words]:
    has_too_many = cond(limit(f"str({policy.name}/ban/after)", Var.REFUSALS), "le", 0)
    # HAProxy normally bans no client whose address seems to be a proxy's, because that would hit all users behind it.
    # It does ban a single customer's API key (client id `key:NAME`, without `/ADDRESS`), which hits nobody else.
    is_whole_key = cond(_KEY_CLIENT, "-m", "reg", "^[^/]+$")
    yield set_var(
        Var.PENALTY,
        limit(f"str({policy.name}/ban/seconds)"),
        *(*has_too_many, *may_be_banned(gateway)),
        "or",
        *(*is_whole_key, *has_too_many),
    )
    penalised = if_found(Var.PENALTY)
    # Ban the API key if the request has one, and otherwise the address. Both rules use the same stick counter, and
    # HAProxy ignores the second once the first has tracked a key.
    for client, table in ((_KEY_CLIENT, KEY_BANS), (f"var({gateway.client_network})", BANS)):
        yield words("http-request", f"track-sc{TRACK_BAN}", client, "table", table, "if", *penalised)
    # Never shorten an existing ban: an operator may have set a longer one while this request was in flight.
    is_longer = cond(f"date,add({Var.PENALTY}),sub({Var.BANNED})", "gt", 0)
    yield set_var(Var.BANNED, f"sc_get_gpt0({TRACK_BAN})", *penalised)
    yield set_var(Var.UNTIL, f"date,add({Var.PENALTY})", *penalised, *is_longer)
    yield words("http-request", f"sc-set-gpt0({TRACK_BAN})", f"var({Var.UNTIL})", "if", *if_found(Var.UNTIL))
    yield words("http-request", f"sc-inc-gpc0({TRACK_BAN})", "if", *if_found(Var.UNTIL))


def _if_banned(client: str, table: str) -> Words:
    return (*if_ever_banned(client, table), *cond(_remaining_ms(client, table), "gt", 0))


def _remaining_ms(client: str, table: str) -> str:
    return f"{ban_end(client, table)},mul(1000),sub({Var.ARRIVAL})"
