"""The frontend's rules for routes of services. docs/decisions/0010-fabio-routes.md tells why they are so."""

from __future__ import annotations

from nodegate.common.settings import Settings
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import (
    cond,
    if_found,
    if_text,
    set_text,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.paths import ROUTES, Paths, map_reference
from nodegate.haproxy.config.service_routes import access, maps
from nodegate.haproxy.config.service_routes.maps import Services, treatment_of

FULL_HOST = "req.hdr(host),lower"
_HOST = "req.hdr(host),host_only,lower,rtrim(.)"
_PATH = f"var({Var.DECODED})"


MOST_HEADERS = 1000
"""Headers of one request. HAProxy takes 101 unless told otherwise, Fabio as many as fit."""
REWRITING = 4096
"""Bytes of a buffer that the request's headers may not fill: what HAProxy keeps free, and the headers that are added."""


def process_lines(services: Services, paths: Paths) -> tuple[Words, ...]:
    """What `global` needs: the normalising of paths counts as experimental in HAProxy."""
    program = str(paths.directory / access.program_name(services.users))
    return (
        words("expose-experimental-directives"),
        words("tune.http.maxhdr", MOST_HEADERS),
        *([words("lua-load-per-thread", program)] if access.has_program(services.users) else []),
    )


def buffer(services: Services | None, settings: Settings) -> int:
    """Bytes of a buffer that takes the headers of requests to services, in whole KiB; 0 without routes of services."""
    if services is None or not services.routes:
        return 0
    return -(-(settings.fabio.max_header_bytes + REWRITING) // 1024) * 1024


def path_lines() -> tuple[Words, ...]:
    """One spelling for each path before anything is looked up, else `/open/../closed` would be matched as one
    thing and understood by a node as another. What stays ambiguous is refused. `txn.came` is the path as it came where
    only slashes are doubled in it: `_as_it_came` looks whether it may be passed on."""
    dotted = "(^|[/\\\\])\\.\\.?([/\\\\]|$)"
    doubled, dots = cond("path", "-m", "sub", "//"), cond("path", "-m", "sub", "/.")
    encoded = (*cond("path", "-m", "sub", "%"), *cond("path,url_dec", "-m", "sub", "//"))
    return (
        set_var(Var.CAME, "path,regsub(^//+,/)", *doubled, *cond("path", "-m", "reg", "[^/]//"), "!", *dots),
        words("http-request", "normalize-uri", "path-merge-slashes", "if", *doubled),
        words("http-request", "normalize-uri", "path-strip-dot", "if", *dots),
        words("http-request", "normalize-uri", "path-strip-dotdot", "full", "if", *cond("path", "-m", "sub", "/..")),
        _refused(*cond("path", "-m", "sub", "%"), *cond("path,url_dec", "-m", "reg", dotted)),
        _refused(*cond("path", "-m", "sub", "%00")),
        _refused(*cond("req.hdr(host)", "-m", "sub", "/")),
        set_var(Var.DECODED, "path,url_dec"),
        set_var(Var.CAME, "path", *unless_found(Var.CAME), *encoded),
        set_var(Var.DECODED, f"var({Var.DECODED}),regsub(//+,/,g)", *if_found(Var.CAME)),
    )  # fmt: skip


def declared_lookups(path: str) -> tuple[Words, ...]:
    """Find the route of the file that takes `path` (a sample): by host and path, then by path alone."""
    lookup, missing = f"map_beg({map_reference(ROUTES)})", unless_found(Var.ROUTE)
    return (
        set_text(Var.PLACE, f"%[{_HOST}]%[{path}]/", *missing),
        set_var(Var.ROUTE, f"var({Var.PLACE}),{lookup}", *missing),
        set_text(Var.PLACE, f"%[{path}]/", *missing),
        set_var(Var.ROUTE, f"var({Var.PLACE}),{lookup}", *missing),
    )


def lookup_lines(services: Services, settings: Settings) -> tuple[Words, ...]:
    """Find `txn.route` where no route of the file did; `txn.service` says so."""
    rules, lines = services.rules, [set_var(Var.SERVICE, "bool(true)", *unless_found(Var.ROUTE))]
    path = _cased(_PATH, services)
    if services.ports:
        port = ":443" if rules.tls else ":80"
        lines.append(set_var(Var.HOST, f"{FULL_HOST},regsub({port}$,),rtrim(.)", *if_found(Var.SERVICE)))
    lines += _lookups(services, path)
    lines += _as_it_came(services)
    lines += _resolve(services)
    if services.redirects:
        lines += _redirected(services, path)
    status = settings.fabio.no_route_status
    lines.append(words("http-request", "return", "status", status, "if", *unless_found(Var.ROUTE)))
    return tuple(lines)


def treatment_lines(services: Services, settings: Settings) -> tuple[Words, ...]:
    """What is done to the request before it is passed on: access, authentication, redirect, path."""
    if not services.treated:
        return ()
    return (
        *(access.access_lines() if services.guarded else ()),
        *access.authentication_lines(services, settings.fabio),
        # Answer with the redirect, or go on with the new path.
        set_text(Var.QUERY, "?%[query]", *cond(treatment_of("query"), "-m", "found"), *cond("query", "-m", "found")),
        *(
            words("http-request", "redirect", "location", f"%[var({Var.LOCATION})]%[var({Var.QUERY})]", "code", code,
                  "if", *cond(f"var({Var.REDIRECT})", "eq", code))
            for code in (301, 302, 303, 307, 308)
        ),
        words("http-request", "set-path", f"%[var({Var.REST})]", "if", *if_found(Var.HOW)),
    )  # fmt: skip


def forwarding_lines(gateway: Gateway) -> tuple[Words, ...]:
    """Who asked, and how: the headers that Fabio sets. What clients say of it themselves counts only from
    trusted proxies (`origin`). A `Connection` header that names one of them would have the next hop remove it, so none
    is passed on."""
    services, trusted = gateway.services, gateway.trusted_proxies
    if services is None:
        return ()
    port = 443 if services.rules.tls else 80
    sent = "req.hdr(host),port_only"
    socket = cond("req.hdr(upgrade)", "-i", "-m", "str", "websocket")
    own = if_text(Var.PROTO, "https" if services.rules.tls else "http")
    element = f"proto=%[var({Var.SCHEME})]; by=%[dst]; httpproto=http/%[req.ver]{'; tlsver=%[ssl_fc_protocol,lower]' if services.rules.tls else ''}"
    lines = [
        words("http-request", "del-header", "Connection"),
        words("http-request", "set-header", "Connection", "upgrade", "if", *socket),
        # `Forwarded` names the scheme of a WebSocket, as Fabio has it; the other header has only two words.
        set_var(Var.SCHEME, f"var({Var.PROTO})"),
        set_var(Var.SCHEME, f"str({'wss' if services.rules.tls else 'ws'})", *socket, *own),
        *_forwarded_header("Forwarded", f"for=%[var({gateway.client})]; {element}", "%[req.fhdr(forwarded)]; by=%[dst]; httpproto=http/%[req.ver]", trusted),
        *_forwarded_header("X-Real-IP", f"%[var({gateway.client})]", "", trusted),
        *_forwarded_header("X-Forwarded-For", f"%[var({gateway.client})]", f"%[req.fhdr(x-forwarded-for)], %[var({gateway.client})]", trusted),
        *_forwarded_header("X-Forwarded-Host", "%[req.hdr(host)]", "", trusted),
        words("http-request", "set-header", "X-Forwarded-Proto", f"%[var({Var.PROTO})]"),
        *_forwarded_header("X-Forwarded-Port", str(port), "", trusted),
    ]  # fmt: skip
    believed = ("!", *if_found(Var.BELIEVED)) if trusted else ()
    has_port = (*cond(sent, "gt", 0), *believed)
    lines.append(words("http-request", "set-header", "X-Forwarded-Port", f"%[{sent}]", "if", *has_port))
    if services.treated:
        lines += [
            words("http-request", "set-header", "X-Forwarded-Prefix", f"%[{treatment_of('strip')}]", "if", *if_found(Var.CUT)),
            set_var(Var.TO_HOST, treatment_of("host"), *if_found(Var.HOW)),
            words("http-request", "set-header", "Host", f"%[var({Var.TO_HOST})]", "if", *if_found(Var.TO_HOST)),
        ]  # fmt: skip
    return tuple(lines)


# ---- pieces --------------------------------------------------------------------------------------------


def _refused(*when: str) -> Words:
    return words("http-request", "deny", "deny_status", 400, "if", *when)


def _forwarded_header(name: str, own: str, more: str, trusted: tuple[str, ...]) -> tuple[Words, ...]:
    """One header: ours, or what a trusted proxy said, with `more` (empty: as it is) in its place."""
    if not trusted:
        return (words("http-request", "set-header", name, own),)
    given = (*if_found(Var.BELIEVED), *cond(f"req.fhdr({name.lower()})", "-m", "found"))
    return (
        words("http-request", f"unset-var({Var.GIVEN})"),
        set_var(Var.GIVEN, "bool(true)", *given),
        *([words("http-request", "set-header", name, more, "if", *given)] if more else []),
        words("http-request", "set-header", name, own, "if", *unless_found(Var.GIVEN)),
    )


def _found_in(sample: str) -> Words:
    return set_var(Var.ROUTE, sample, *unless_found(Var.ROUTE))


def _cased(path: str, services: Services) -> str:
    """`path` (a sample) as routes are compared with it."""
    return f"{path},lower" if services.rules.matcher == "iprefix" else path


def _as_it_came(services: Services) -> list[Words]:
    """Pass doubled slashes on where they make no difference: the path as it came takes the same route. Else the node
    gets the path that was looked up, or nothing where that cannot be written down."""
    came, same = if_found(Var.CAME), cond(f"var({Var.ROUTE}),strcmp({Var.FLAT})", "eq", 0)
    return [
        set_var(Var.FLAT, f"var({Var.ROUTE})", *came),
        words("http-request", f"unset-var({Var.ROUTE})", "if", *came),
        *declared_lookups(f"var({Var.CAME})"),
        *_lookups(services, _cased(f"var({Var.CAME}),url_dec", services)),
        words("http-request", "set-path", f"%[var({Var.CAME})]", "if", *came, *same),
        _refused(*if_found(Var.FLAT), "!", *same, *cond("path,url_dec", "-m", "sub", "//")),
        words("http-request", f"unset-var({Var.ROUTE})", "if", *came),
        set_var(Var.ROUTE, f"var({Var.FLAT})", *came),
    ]


def _lookups(services: Services, path: str, mark: str = "") -> list[Words]:
    """All lookups in order; each one only as long as there is no route."""
    rules = services.rules
    hosts = [f"%[var({Var.HOST})]"] if services.ports else []
    hosts += [] if rules.exact_port else [f"%[{_HOST}]"]
    lines: list[Words] = []
    for number, host in enumerate((*hosts, "")):
        lines.append(set_text(Var.PLACE, f"{mark}{host}%[{path}]", *unless_found(Var.ROUTE)))
        if rules.matcher != "glob":
            lines.append(_found_in(f"var({Var.PLACE}),map_beg({map_reference(maps.SERVICES)})"))
        if rules.matcher == "glob" or (services.globs and number == len(hosts) - 1):
            lines.append(_found_in(f"var({Var.PLACE}),map_reg({map_reference(maps.SERVICE_GLOBS)})"))
    return [*lines, _found_in(f"str({maps.CATCH_ALL}),map_str({map_reference(ROUTES)})")]


def _resolve(services: Services) -> list[Words]:
    """From what a lookup found to one pool and one treatment, and the path that the treatment makes."""
    lines: list[Words] = []
    if services.shared:
        drawn = cond(f"var({Var.ROUTE})", "-m", "beg", "~")
        lots = f"var({Var.LOT}),concat(/,{Var.DRAWN}),map_str({map_reference(maps.LOTS)})"
        lines += [
            set_var(Var.LOT, f"var({Var.ROUTE}),ltrim(~)", *drawn),
            set_var(Var.DRAWN, f"rand({maps.LOT_SIZE}),concat()", *drawn),
            set_var(Var.ROUTE, lots, *drawn),
        ]
    if services.treated:
        # Pools of the file have a number here, treatments a name.
        is_treated = cond(f"var({Var.ROUTE}),field(2,/)", "-m", "beg", "t")
        lines += [set_var(Var.HOW, f"var({Var.ROUTE}),field(2,/)", *is_treated), *_new_path()]
    return lines


def _new_path() -> list[Words]:
    """`txn.rest`: the path without the prefix to strip (HAProxy cuts constant lengths only, so it is done by
    powers of two) and with the one to prepend."""
    how, cut = if_found(Var.HOW), if_found(Var.CUT)
    bits = [(bit, cond(f"var({Var.CUT}),and({bit})", "eq", bit)) for bit in (64, 32, 16, 8, 4, 2, 1)]
    return [
        set_text(Var.PLACE, f"%[var({Var.HOW})]%[path]", *how),
        set_var(Var.CUT, f"var({Var.PLACE}),map_beg_int({map_reference(maps.STRIPS)})", *how),
        set_var(Var.REST, "path", *how),
        *(set_var(Var.REST, f"var({Var.REST}),bytes({bit})", *cut, *has_it) for bit, has_it in bits),
        set_text(Var.REST, f"/%[var({Var.REST})]", *cut, "!", *cond(f"var({Var.REST})", "-m", "beg", "/")),
        set_var(Var.PREPEND, treatment_of("prepend"), *how),
        set_text(Var.REST, f"%[var({Var.PREPEND})]%[var({Var.REST})]", *if_found(Var.PREPEND)),
    ]


def _redirected(services: Services, path: str) -> list[Words]:
    """Where a redirect leads. One that leads to the very place that was asked for is none: then the routes that
    are no redirects count."""
    code, again, (a, b, c) = if_found(Var.REDIRECT), if_found(Var.AGAIN), map(treatment_of, "abc")
    lines = [
        set_var(Var.REDIRECT, treatment_of("code"), *if_found(Var.HOW)),
        *(
            set_var(name, sample, *code, *cond(treatment_of(key), "-m", "str", part))
            for name, key in ((Var.X, "x"), (Var.Y, "y"))
            for part, sample in (("path", f"var({Var.REST})"), ("host", "req.hdr(host)"))
        ),
        set_text(Var.LOCATION, f"%[{a}]%[var({Var.X})]%[{b}]%[var({Var.Y})]%[{c}]", *code),
        set_text(Var.HERE, f"%[var({Var.PROTO})]://%[req.hdr(host)]%[path]", *code),
        set_var(Var.AGAIN, "bool(true)", *code, *cond(f"var({Var.LOCATION}),strcmp({Var.HERE})", "eq", 0)),
        *(
            words("http-request", f"unset-var({name})", "if", *again)
            for name in (Var.ROUTE, Var.HOW, Var.REDIRECT, Var.CUT, Var.PREPEND, Var.LOT)
        ),
    ]
    lines += _lookups(services, path, maps.AFTER_REDIRECT)
    return [*lines, *_resolve(services)]
