"""The frontend's rules for service routes. See docs/decisions/service-routes.md."""

from __future__ import annotations

from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    cond,
    if_found,
    set_var,
    set_var_fmt,
    unless_found,
)
from nodegate.haproxy.config.language.responses import return_action
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.service_routes import access, maps
from nodegate.haproxy.config.service_routes.maps import Services, treatment_of
from nodegate.haproxy.contract.paths import ROUTES, Paths, map_reference
from nodegate.haproxy.contract.variables import Var
from nodegate.settings.sections import Settings

FULL_HOST = "req.hdr(host),lower"
_HOST = "req.hdr(host),host_only,lower,rtrim(.)"
_PATH = f"var({Var.DECODED})"


MAX_HEADERS = 1000
"""The most headers in a request, with service routes. HAProxy's default is 101, while Fabio accepts as many as fit."""
REWRITE_BYTES = 4096
"""Bytes of an HAProxy buffer that a client's headers cannot use, because they are reserved for rewriting and for the
headers that the gateway adds."""


def process_lines(services: Services, paths: Paths) -> tuple[Words, ...]:
    """Return the `global` lines for service routes. They enable experimental directives, because HAProxy's path
    normalisation is one."""
    lines = [words("expose-experimental-directives"), words("tune.http.maxhdr", MAX_HEADERS)]
    if access.has_program(services.users):
        program = paths.directory / access.program(services.users).file_name
        lines.append(words("lua-load-per-thread", str(program)))
    return tuple(lines)


def buffer_size(services: Services | None, settings: Settings) -> int:
    """The buffer size in bytes, rounded up to KiB, for the headers of requests to services; 0 without service
    routes."""
    if services is None or not services.routes:
        return 0
    return -(-(settings.fabio.max_header_bytes + REWRITE_BYTES) // 1024) * 1024


def path_lines() -> tuple[Words, ...]:
    """Normalise the path before any lookup. Otherwise `/open/../closed` would match one route and mean another to the
    node. Paths that stay ambiguous are refused. Doubled slashes are merged too, but the original path is saved: the
    node still gets `/a//b` if that matches the same route as `/a/b`."""
    dotted = "(^|[/\\\\])\\.\\.?([/\\\\]|$)"
    doubled = cond("path", "-m", "sub", "//")
    dots = cond("path", "-m", "sub", "/.")
    encoded = (*cond("path", "-m", "sub", "%"), *cond("path,url_dec", "-m", "sub", "//"))
    return (
        set_var(
            Var.RAW_PATH, "path,regsub(^//+,/)", *doubled, *cond("path", "-m", "reg", "[^/]//"), "!", *dots
        ),
        words("http-request", "normalize-uri", "path-merge-slashes", "if", *doubled),
        words("http-request", "normalize-uri", "path-strip-dot", "if", *dots),
        words(
            "http-request",
            "normalize-uri",
            "path-strip-dotdot",
            "full",
            "if",
            *cond("path", "-m", "sub", "/.."),
        ),
        _refused(*cond("path", "-m", "sub", "%"), *cond("path,url_dec", "-m", "reg", dotted)),
        _refused(*cond("path", "-m", "sub", "%00")),
        _refused(*cond("req.hdr(host)", "-m", "sub", "/")),
        set_var(Var.DECODED, "path,url_dec"),
        set_var(Var.RAW_PATH, "path", *unless_found(Var.RAW_PATH), *encoded),
        set_var(Var.DECODED, f"var({Var.DECODED}),regsub(//+,/,g)", *if_found(Var.RAW_PATH)),
    )


def declared_lookups(path: str) -> tuple[Words, ...]:
    """Find the route in the settings that matches `path` (a sample): by host and path, then by path alone."""
    lookup = f"map_beg({map_reference(ROUTES)})"
    missing = unless_found(Var.ROUTE)
    return (
        set_var_fmt(Var.MAP_KEY, f"%[{_HOST}]%[{path}]/", *missing),
        set_var(Var.ROUTE, f"var({Var.MAP_KEY}),{lookup}", *missing),
        set_var_fmt(Var.MAP_KEY, f"%[{path}]/", *missing),
        set_var(Var.ROUTE, f"var({Var.MAP_KEY}),{lookup}", *missing),
    )


def lookup_lines(services: Services, settings: Settings) -> tuple[Words, ...]:
    """Return the rules that look the request up among the service routes, if no route in the settings has matched. They
    set `txn.route`, or respond with `fabio.no_route_status`."""
    rules = services.rules
    lines = [set_var(Var.SERVICE, "bool(true)", *unless_found(Var.ROUTE))]
    path = _cased(_PATH, services)
    if services.ports:
        port = ":443" if rules.tls else ":80"
        lines.append(set_var(Var.HOST, f"{FULL_HOST},regsub({port}$,),rtrim(.)", *if_found(Var.SERVICE)))
    lines += _lookups(services, path)
    lines += _restore_slashes(services)
    lines += _resolve(services)
    if services.redirects:
        lines += _redirected(services, path)
    status = settings.fabio.no_route_status
    lines.append(words("http-request", *return_action(status, {}), "if", *unless_found(Var.ROUTE)))
    return tuple(lines)


def treatment_lines(services: Services, settings: Settings) -> tuple[Words, ...]:
    """Apply the actions of the request's route: access rules, authentication, redirect and path rewriting."""
    if not services.treated:
        return ()
    return (
        *(access.access_lines() if services.has_access_rules else ()),
        *access.authentication_lines(services, settings.fabio),
        # Keep the request's query string for a redirect that passes it on.
        set_var_fmt(
            Var.QUERY, "?%[query]", *cond(treatment_of("query"), "-m", "found"), *cond("query", "-m", "found")
        ),
        *(
            words(
                "http-request",
                "redirect",
                "location",
                f"%[var({Var.LOCATION})]%[var({Var.QUERY})]",
                "code",
                code,
                "if",
                *cond(f"var({Var.REDIRECT})", "eq", code),
            )
            for code in (301, 302, 303, 307, 308)
        ),
        words("http-request", "set-path", f"%[var({Var.NEW_PATH})]", "if", *if_found(Var.TREATMENT)),
    )


def forwarding_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """Set the forwarding headers that Fabio sets. Incoming values count only from trusted proxies (`proxy_headers`).
    The `Connection` header is dropped, because the next hop would remove any header that it names."""
    services = gateway.services
    trusted = gateway.trusted_proxies
    if services is None:
        return ()
    port = f"%[{gateway.by_scheme(443, 80)}]"
    sent = "req.hdr(host),port_only"
    socket = cond("req.hdr(upgrade)", "-i", "-m", "str", "websocket")
    own = cond(f"{gateway.by_scheme('https', 'http')},strcmp({Var.PROTO})", "eq", 0)
    element = f"proto=%[var({Var.SCHEME})]; by=%[dst]; httpproto=http/%[req.ver]"
    if services.rules.tls:
        element += "; tlsver=%[ssl_fc_protocol,lower]"
    lines = [
        words("http-request", "del-header", "Connection"),
        words("http-request", "set-header", "Connection", "upgrade", "if", *socket),
        # As in Fabio, `Forwarded` has ws or wss for a WebSocket. X-Forwarded-Proto has only http or https.
        set_var(Var.SCHEME, f"var({Var.PROTO})"),
        set_var(Var.SCHEME, gateway.by_scheme("wss", "ws"), *socket, *own),
        *_forwarded_header(
            "Forwarded",
            f"for=%[var({gateway.client})]; {element}",
            "%[req.fhdr(forwarded)]; by=%[dst]; httpproto=http/%[req.ver]",
            trusted,
        ),
        *_forwarded_header("X-Real-IP", f"%[var({gateway.client})]", "", trusted),
        *_forwarded_header(
            "X-Forwarded-For",
            f"%[var({gateway.client})]",
            f"%[req.fhdr(x-forwarded-for)], %[var({gateway.client})]",
            trusted,
        ),
        *_forwarded_header("X-Forwarded-Host", "%[req.hdr(host)]", "", trusted),
        words("http-request", "set-header", "X-Forwarded-Proto", f"%[var({Var.PROTO})]"),
        *_forwarded_header("X-Forwarded-Port", port, "", trusted),
    ]
    if gateway.settings.gateway.tls_listen:  # a plain connection has no TLS version
        lines.append(words("http-request", "replace-header", "Forwarded", "^(.*); tlsver=-?$", r"\1"))
    has_port = cond(sent, "gt", 0)
    if trusted:
        has_port += ("!", *if_found(Var.TRUSTED))
    lines.append(words("http-request", "set-header", "X-Forwarded-Port", f"%[{sent}]", "if", *has_port))
    if services.treated:
        lines += [
            words(
                "http-request",
                "set-header",
                "X-Forwarded-Prefix",
                f"%[{treatment_of('strip')}]",
                "if",
                *if_found(Var.STRIP),
            ),
            set_var(Var.TO_HOST, treatment_of("host"), *if_found(Var.TREATMENT)),
            words(
                "http-request", "set-header", "Host", f"%[var({Var.TO_HOST})]", "if", *if_found(Var.TO_HOST)
            ),
        ]
    return tuple(lines)


def _refused(*when: str) -> Words:
    return words("http-request", "deny", "deny_status", 400, "if", *when)


def _forwarded_header(name: str, own: str, extended: str, trusted: tuple[str, ...]) -> tuple[Words, ...]:
    """Return the rules that set a forwarding header, such as X-Forwarded-For.

    - `own`: the value to set normally, which replaces anything that the client has sent.
    - `extended`: the value to set if a trusted proxy has sent the header; empty to keep the proxy's value.
    - `trusted`: the networks of the trusted proxies.
    """
    if not trusted:
        return (words("http-request", "set-header", name, own),)
    given = (*if_found(Var.TRUSTED), *cond(f"req.fhdr({name.lower()})", "-m", "found"))
    lines = [words("http-request", f"unset-var({Var.GIVEN})"), set_var(Var.GIVEN, "bool(true)", *given)]
    if extended:
        lines.append(words("http-request", "set-header", name, extended, "if", *given))
    lines.append(words("http-request", "set-header", name, own, "if", *unless_found(Var.GIVEN)))
    return tuple(lines)


def _found_in(sample: str) -> Words:
    return set_var(Var.ROUTE, sample, *unless_found(Var.ROUTE))


def _cased(path: str, services: Services) -> str:
    """The sample `path`, lowercased if routes match case-insensitively."""
    if services.rules.matcher == "iprefix":
        return f"{path},lower"
    return path


def _restore_slashes(services: Services) -> list[Words]:
    """Return the rules that undo the merging of slashes (`/a//b` to `/a/b`) if both paths match the same route. If the
    routes differ, the node gets the merged path, or the request is refused if that path still has `//` once it is
    percent-decoded."""
    has_raw = if_found(Var.RAW_PATH)
    same = cond(f"var({Var.ROUTE}),strcmp({Var.FLAT})", "eq", 0)
    return [
        set_var(Var.FLAT, f"var({Var.ROUTE})", *has_raw),
        words("http-request", f"unset-var({Var.ROUTE})", "if", *has_raw),
        *declared_lookups(f"var({Var.RAW_PATH})"),
        *_lookups(services, _cased(f"var({Var.RAW_PATH}),url_dec", services)),
        words("http-request", "set-path", f"%[var({Var.RAW_PATH})]", "if", *has_raw, *same),
        _refused(*if_found(Var.FLAT), "!", *same, *cond("path,url_dec", "-m", "sub", "//")),
        words("http-request", f"unset-var({Var.ROUTE})", "if", *has_raw),
        set_var(Var.ROUTE, f"var({Var.FLAT})", *has_raw),
    ]


def _lookups(services: Services, path: str, prefix: str = "") -> list[Words]:
    """Return the rules that look a request up in the maps of service routes, in order of precedence. Each runs only
    while no route has been found."""
    rules = services.rules
    hosts = []
    if services.ports:
        hosts.append(f"%[var({Var.HOST})]")
    if not rules.exact_port:
        hosts.append(f"%[{_HOST}]")
    lines: list[Words] = []
    for number, host in enumerate((*hosts, "")):
        lines.append(set_var_fmt(Var.MAP_KEY, f"{prefix}{host}%[{path}]", *unless_found(Var.ROUTE)))
        if rules.matcher != "glob":
            lines.append(_found_in(f"var({Var.MAP_KEY}),map_beg({map_reference(maps.SERVICES)})"))
        if rules.matcher == "glob" or (services.globs and number == len(hosts) - 1):
            lines.append(_found_in(f"var({Var.MAP_KEY}),map_reg({map_reference(maps.SERVICE_GLOBS)})"))
    return [*lines, _found_in(f"str({maps.CATCH_ALL}),map_str({map_reference(ROUTES)})")]


def _resolve(services: Services) -> list[Words]:
    """Return the rules that pick one target of a weighted route, and find the route's actions and rewritten path."""
    lines: list[Words] = []
    if services.weighted:
        weighted = cond(f"var({Var.ROUTE})", "-m", "beg", "~")
        buckets = f"var({Var.WEIGHTED}),concat(/,{Var.BUCKET}),map_str({map_reference(maps.BUCKETS)})"
        lines += [
            set_var(Var.WEIGHTED, f"var({Var.ROUTE}),ltrim(~)", *weighted),
            set_var(Var.BUCKET, f"rand({maps.BUCKET_COUNT}),concat()", *weighted),
            set_var(Var.ROUTE, buckets, *weighted),
        ]
    if services.treated:
        # The second field of `txn.route` starts with `t` if it is the id of a service route's actions, such as a
        # redirect. Otherwise it is a number.
        is_treated = cond(f"var({Var.ROUTE}),field(2,/)", "-m", "beg", "t")
        lines += [set_var(Var.TREATMENT, f"var({Var.ROUTE}),field(2,/)", *is_treated), *_new_path()]
    return lines


def _new_path() -> list[Words]:
    """Set `txn.new_path` to the path with the route's prefix replaced. The prefix's length comes from a map, but
    HAProxy's `bytes` converter takes only constants. So there is one rule for each power of two: 5 bytes are removed as
    4 and 1."""
    treated = if_found(Var.TREATMENT)
    cut = if_found(Var.STRIP)
    bits = [(bit, cond(f"var({Var.STRIP}),and({bit})", "eq", bit)) for bit in (64, 32, 16, 8, 4, 2, 1)]
    return [
        set_var_fmt(Var.MAP_KEY, f"%[var({Var.TREATMENT})]%[path]", *treated),
        set_var(Var.STRIP, f"var({Var.MAP_KEY}),map_beg_int({map_reference(maps.STRIPS)})", *treated),
        set_var(Var.NEW_PATH, "path", *treated),
        *(set_var(Var.NEW_PATH, f"var({Var.NEW_PATH}),bytes({bit})", *cut, *has_it) for bit, has_it in bits),
        set_var_fmt(
            Var.NEW_PATH,
            f"/%[var({Var.NEW_PATH})]",
            *cut,
            "!",
            *cond(f"var({Var.NEW_PATH})", "-m", "beg", "/"),
        ),
        set_var(Var.PREPEND, treatment_of("prepend"), *treated),
        set_var_fmt(Var.NEW_PATH, f"%[var({Var.PREPEND})]%[var({Var.NEW_PATH})]", *if_found(Var.PREPEND)),
    ]


def _redirected(services: Services, path: str) -> list[Words]:
    """Return the rules that compute the Location for a route that redirects. If it equals the requested URL, the
    redirect would loop, so HAProxy looks the request up again among the routes without redirects."""
    code = if_found(Var.REDIRECT)
    loops = if_found(Var.LOOP)
    (a, b, c) = map(treatment_of, "abc")
    lines = [
        set_var(Var.REDIRECT, treatment_of("code"), *if_found(Var.TREATMENT)),
        *(
            set_var(name, sample, *code, *cond(treatment_of(key), "-m", "str", part))
            for name, key in ((Var.X, "x"), (Var.Y, "y"))
            for part, sample in (("path", f"var({Var.NEW_PATH})"), ("host", "req.hdr(host)"))
        ),
        set_var_fmt(Var.LOCATION, f"%[{a}]%[var({Var.X})]%[{b}]%[var({Var.Y})]%[{c}]", *code),
        set_var_fmt(Var.URL, f"%[var({Var.PROTO})]://%[req.hdr(host)]%[path]", *code),
        set_var(Var.LOOP, "bool(true)", *code, *cond(f"var({Var.LOCATION}),strcmp({Var.URL})", "eq", 0)),
        *(
            words("http-request", f"unset-var({name})", "if", *loops)
            for name in (Var.ROUTE, Var.TREATMENT, Var.REDIRECT, Var.STRIP, Var.PREPEND, Var.WEIGHTED)
        ),
    ]
    lines += _lookups(services, path, maps.AFTER_REDIRECT)
    return [*lines, *_resolve(services)]
