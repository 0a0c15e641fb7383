"""Headers from a trusted proxy in front of the gateway: the client's scheme and the request id."""

from __future__ import annotations

from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    cond,
    if_equals,
    if_found,
    set_var,
    set_var_fmt,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Words
from nodegate.haproxy.contract.variables import Var

REQUEST_ID = "%[date(0,us),hex]%[rand,hex]"
"""The log format of a new request id: the time in µs and a random number, as 32 hex digits. It costs half as much CPU
as a UUID."""

_VALID_ID = "^[A-Za-z0-9._:/+=@-]{1,128}$"
"""The pattern that a trusted proxy's request id must match. It is strict, because the access log writes ids
unescaped."""
_PROTO = "^([^,]*[; ])?proto=[^a-z]?([a-z]+).*$"
"""A regular expression whose second group is the scheme in the first element of a `Forwarded` header."""


def id_format(gateway: GatewaySpec) -> str:
    """Return the log-format string for a request's id. If trusted proxies may supply the id, it is read from a variable
    that a rule sets. No rule runs for an unparsable request, whose id is then `-`."""
    if not gateway.trusted_proxies:
        return REQUEST_ID
    return f"%[var({Var.REQUEST_ID},-)]"


def id_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """Keep the request id set by a trusted proxy."""
    proxies = gateway.trusted_proxies
    header = gateway.settings.gateway.request_id_header
    if not proxies:
        return ()
    own_id = set_var_fmt(Var.REQUEST_ID, REQUEST_ID)
    if not header:
        return (own_id,)
    given = f"req.fhdr({header})"
    taken = (*cond("src", "-m", "ip", *proxies), *cond(given, "-m", "reg", _VALID_ID))
    return (own_id, set_var(Var.REQUEST_ID, given, *taken))


def scheme_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """Set `txn.proto` to the client's scheme, http or https. A trusted proxy may report it in X-Forwarded-Proto or
    Forwarded."""
    if gateway.services is None:
        return ()
    own = gateway.by_scheme("https", "http")
    proxies = gateway.trusted_proxies
    if not proxies:
        return (set_var(Var.PROTO, own),)
    trusted = if_found(Var.TRUSTED)
    unset = unless_found(Var.PROTO)
    forwarded = f'req.fhdr(forwarded),lower,regsub("{_PROTO}","\\\\2")'
    return (
        set_var(Var.TRUSTED, "bool(true)", *cond(f"var({Var.SESS_CLIENT})", "-m", "ip", *proxies)),
        set_var(Var.PROTO, "req.fhdr(x-forwarded-proto),lower", *trusted),
        set_var(
            Var.PROTO, forwarded, *trusted, *unset, *cond("req.fhdr(forwarded)", "-i", "-m", "reg", _PROTO)
        ),
        set_var(Var.PROTO, "str(http)", *if_equals(Var.PROTO, "ws")),
        set_var(Var.PROTO, "str(https)", *if_equals(Var.PROTO, "wss")),
        set_var(Var.PROTO, own, *unset),
    )
