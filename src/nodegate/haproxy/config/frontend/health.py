"""The health listener: plain HTTP for keepalived, cloud load balancers and DNS, served by HAProxy itself.

`GET /` counts the ready nodes of all pools, `GET /POOL` those of one; `?ready=N` requires at least N (default 1).
The status is 200 if there are enough, 503 if not, and 404 for an unknown pool.
"""

from __future__ import annotations

from collections.abc import Sequence

from nodegate.common.model.lanes import MAIN_LANE, backend_name
from nodegate.common.settings import GatewaySettings
from nodegate.haproxy.config.language.conditions import cond, if_equals, if_found, set_var
from nodegate.haproxy.config.language.syntax import Frontend, Words, words
from nodegate.haproxy.config.language.variables import Var

MAX_CONNECTIONS = 20
"""Health checks are infrequent. This leaves the clients' connections alone."""


def health_frontend(gateway: GatewaySettings, pools: Sequence[str]) -> tuple[Frontend, ...]:
    if gateway.health is None:
        return ()
    return (Frontend(name="health", lines=_lines(gateway.health, pools)),)


def _lines(address: str, pools: Sequence[str]) -> tuple[Words, ...]:
    ready = {pool: f"nbsrv({backend_name(pool, MAIN_LANE)})" for pool in pools}
    has_minimum = cond("url_param(ready)", "-m", "reg", "^[0-9]{1,6}$")
    return (
        words("bind", address),
        words("maxconn", MAX_CONNECTIONS),
        words("timeout", "client", "5s"),
        words("timeout", "http-keep-alive", "1s"),
        words("http-request", "deny", "deny_status", 405, "unless", *cond("method", "GET", "HEAD")),
        set_var(Var.WANTED, "int(1)"),
        set_var(Var.WANTED, "url_param(ready)", *has_minimum),
        set_var(Var.READY, "int(0)", *cond("path", "/")),
        *(set_var(Var.READY, f"{count},add({Var.READY})", *cond("path", "/")) for count in ready.values()),
        *(set_var(Var.READY, count, *cond("path", f"/{pool}")) for pool, count in ready.items()),
        words("http-request", "deny", "deny_status", 404, "unless", *if_found(Var.READY)),
        set_var(Var.LEFT, f"var({Var.READY}),sub({Var.WANTED})"),
        _response(503, "if", *cond(f"var({Var.LEFT})", "lt", 0)),
        _response(200),
    )  # fmt: skip


def empty_get_lines() -> tuple[Words, ...]:
    """Respond to an empty `GET /` for a JSON-RPC pool, which health checks that were written for geth send. The guard
    refuses it, so these rules are in the refusals' backend and cost other requests nothing."""
    empty_get = (
        *if_equals(Var.RULE, "http-method", "key-required"), *cond("method", "GET", "HEAD"), *cond("path", "/"),
        *cond("req.body_size", "eq", 0), "!", *cond("req.hdr(upgrade)", "-m", "found"),
    )  # fmt: skip
    # The main lane's backend has the pool's name alone.
    ready = f"str({backend_name('', MAIN_LANE)}),concat(,{Var.POOL}),nbsrv"
    is_check, none_ready = if_found(Var.READY), cond(f"var({Var.READY})", "eq", 0)
    respond, uncached = ("http-request", "return", "status"), ("hdr", "Cache-Control", "no-store")
    return (
        set_var(Var.READY, ready, *empty_get),
        *(words("http-request", f"unset-var({name})", "if", *is_check) for name in (Var.RULE, Var.REASON)),
        set_var(Var.RULE, "str(no-node)", *none_ready),
        words(*respond, 503, *uncached, "hdr", "X-Nodegate-Rule", "no-node", "hdr", "Retry-After", 1, "if", *none_ready),
        set_var(Var.VERDICT, "str(served)", *is_check),
        words(*respond, 200, *uncached, "if", *is_check),
    )  # fmt: skip


def _response(status: int, *condition: str) -> Words:
    text = f"%[var({Var.READY})] ready, %[var({Var.WANTED})] wanted"
    return words(
        "http-request", "return", "status", status, "content-type", "text/plain",
        "hdr", "Cache-Control", "no-store", "lf-string", text, *condition,
    )  # fmt: skip
