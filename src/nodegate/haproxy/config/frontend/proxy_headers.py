"""The headers of a proxy in front: the client's scheme, and the id that a request already has."""

from __future__ import annotations

from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import (
    cond,
    if_found,
    if_text,
    set_text,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Words
from nodegate.haproxy.config.language.variables import Var

REQUEST_ID = "%[date(0,us),hex]%[rand,hex]"
"""The moment in µs and a random number, 32 hex digits: half the price of a UUID."""

_TAKEN_ID = "^[A-Za-z0-9._:/+=@-]{1,128}$"
"""Ids of others that are kept. The access log writes them as they are."""
_PROTO = "^([^,]*[; ])?proto=[^a-z]?([a-z]+).*$"
"""The scheme that the first element of `Forwarded` names."""


def id_text(gateway: Gateway) -> str:
    """A request's id. What could not be read as a request has no variables, and no id where they make it."""
    return f"%[var({Var.REQUEST_ID},-)]" if gateway.trusted_proxies else REQUEST_ID


def id_lines(gateway: Gateway) -> tuple[Words, ...]:
    """Keep the id that a trusted proxy gave."""
    proxies, header = gateway.trusted_proxies, gateway.settings.gateway.request_id_header
    if not proxies:
        return ()
    given = f"req.fhdr({header})"
    taken = (*cond("src", "-m", "ip", *proxies), *cond(given, "-m", "reg", _TAKEN_ID))
    return (
        set_text(Var.REQUEST_ID, REQUEST_ID),
        *([set_var(Var.REQUEST_ID, given, *taken)] if header else []),
    )


def scheme_lines(gateway: Gateway) -> tuple[Words, ...]:
    """`txn.proto`: how the client spoke, http or https. Of a trusted proxy that says it in one header, that counts for
    the other one too."""
    if gateway.services is None:
        return ()
    own, proxies = "https" if gateway.services.rules.tls else "http", gateway.trusted_proxies
    if not proxies:
        return (set_var(Var.PROTO, f"str({own})"),)
    believed, unsaid = if_found(Var.BELIEVED), unless_found(Var.PROTO)
    forwarded = f'req.fhdr(forwarded),lower,regsub("{_PROTO}","\\\\2")'
    return (
        set_var(Var.BELIEVED, "bool(true)", *cond("src", "-m", "ip", *proxies)),
        set_var(Var.PROTO, "req.fhdr(x-forwarded-proto),lower", *believed),
        set_var(
            Var.PROTO, forwarded, *believed, *unsaid, *cond("req.fhdr(forwarded)", "-i", "-m", "reg", _PROTO)
        ),
        set_var(Var.PROTO, "str(http)", *if_text(Var.PROTO, "ws")),
        set_var(Var.PROTO, "str(https)", *if_text(Var.PROTO, "wss")),
        set_var(Var.PROTO, f"str({own})", *unsaid),
    )
