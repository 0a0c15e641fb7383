"""The path on the clients' listener that leads to the registration page, which nodegate serves itself."""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.base.net.addresses import local_host_port
from nodegate.haproxy.config.language.conditions import cond, set_var
from nodegate.haproxy.config.language.syntax import Backend, Words, words
from nodegate.haproxy.contract.variables import Var
from nodegate.settings.sections import Settings

BACKEND = "registration"
"""The name of the backend that leads to the registration page. The daemon leaves its server alone, because it is not a
node."""


def frontend_lines(settings: Settings) -> Iterator[Words]:
    """Yield the rules that let requests for the registration page skip all further rules. They must precede routes and
    policies.

    The client's address is added to X-Forwarded-For instead of replacing it, because the registration page reads that
    header itself, with its own list of trusted proxies.
    """
    if not is_enabled(settings):
        return
    options = settings.gateway
    here = matches(settings)
    client = Var.CLIENT if options.trusted_proxies else Var.SESS_CLIENT
    yield words("http-request", "add-header", "X-Forwarded-For", f"%[var({client})]", "if", *here)
    yield set_var(Var.VERDICT, "str(served)", *here)
    # The registration page's URLs and forms contain volunteers' secret tokens. So the log gets only the first path
    # segment below the page's prefix, and no body.
    if options.access_log:
        segments = (settings.portal.path or "").count("/") + 2
        yield set_var(Var.PATH, f"path,field(1,/%,{segments}),bytes(0,256)", *here)
    if options.log_bodies:
        yield words("http-request", f"unset-var({Var.BODY})", "if", *here)
    yield words("http-request", "allow", "if", *here)


def backends(settings: Settings) -> tuple[Backend, ...]:
    """Return the registration page's backend. It uses `server-template`, because nodegate takes every `server` line for
    a node."""
    if not is_enabled(settings):
        return ()
    return (
        Backend(
            name=BACKEND,
            lines=(
                words("timeout", "server", "30000ms"),
                words("retries", 0),
                words(
                    "server-template",
                    "page",
                    1,
                    local_host_port(settings.portal.listen or ""),
                    "maxconn",
                    100,
                ),
            ),
        ),
    )


def matches(settings: Settings) -> Words:
    path = settings.portal.path
    return (*cond("path", path), "or", *cond("path_beg", f"{path}/"))


def is_enabled(settings: Settings) -> bool:
    """Whether the registration page is served under a path of the clients' listener."""
    return bool(settings.portal.listen and settings.portal.path)
