"""The health listener: plain HTTP for keepalived, cloud load balancers and DNS, answered by HAProxy itself.

`GET /` counts the ready nodes of all pools, `GET /POOL` those of one; `?ready=N` asks for at least N of them
(default 1). 200 when there are, 503 when there are fewer, 404 for a pool that does not exist.
"""

from __future__ import annotations

from collections.abc import Sequence

from nodegate.common.model.lanes import MAIN_LANE, backend_name
from nodegate.common.settings import GatewaySettings
from nodegate.haproxy.config.language.conditions import cond, if_found, set_var
from nodegate.haproxy.config.language.syntax import Frontend, Words, words
from nodegate.haproxy.config.language.variables import Var

CONNECTIONS = 20
"""Who asks for health comes now and then; the clients' share is left alone."""


def health_frontend(gateway: GatewaySettings, pools: Sequence[str]) -> tuple[Frontend, ...]:
    """The listener, if `gateway.health` asks for one."""
    if gateway.health is None:
        return ()
    return (Frontend(name="health", lines=_lines(gateway.health, pools)),)


def _lines(place: str, pools: Sequence[str]) -> tuple[Words, ...]:
    ready = {pool: f"nbsrv({backend_name(pool, MAIN_LANE)})" for pool in pools}
    asked = cond("url_param(ready)", "-m", "reg", "^[0-9]{1,6}$")
    return (
        words("bind", place),
        words("maxconn", CONNECTIONS),
        words("timeout", "client", "5s"),
        words("timeout", "http-keep-alive", "1s"),
        words("http-request", "deny", "deny_status", 405, "unless", *cond("method", "GET", "HEAD")),
        set_var(Var.WANTED, "int(1)"),
        set_var(Var.WANTED, "url_param(ready)", *asked),
        set_var(Var.READY, "int(0)", *cond("path", "/")),
        *(set_var(Var.READY, f"{count},add({Var.READY})", *cond("path", "/")) for count in ready.values()),
        *(set_var(Var.READY, count, *cond("path", f"/{pool}")) for pool, count in ready.items()),
        words("http-request", "deny", "deny_status", 404, "unless", *if_found(Var.READY)),
        set_var(Var.LEFT, f"var({Var.READY}),sub({Var.WANTED})"),
        _answer(503, "if", *cond(f"var({Var.LEFT})", "lt", 0)),
        _answer(200),
    )  # fmt: skip


def _answer(status: int, *condition: str) -> Words:
    text = f"%[var({Var.READY})] ready, %[var({Var.WANTED})] wanted"
    return words(
        "http-request", "return", "status", status, "content-type", "text/plain",
        "hdr", "Cache-Control", "no-store", "lf-string", text, *condition,
    )  # fmt: skip
