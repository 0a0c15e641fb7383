"""A pool's backends: how a node is chosen, which headers it gets, retries and timeouts."""

from __future__ import annotations

import re

from nodegate.common.errors import Unsafe
from nodegate.common.model import Traffic
from nodegate.common.model.lanes import HISTORY_LANE, MAIN_LANE, PAST, UPGRADE_LANE, LaneShape, backend_name
from nodegate.common.redaction import COOKIES
from nodegate.common.settings import GatewaySettings, PoolSettings, Settings
from nodegate.haproxy.config.backend import error_responses
from nodegate.haproxy.config.backend.affinity import affinity_lines, ahead_lines, has_affinity
from nodegate.haproxy.config.backend.server_names import alias_sample
from nodegate.haproxy.config.backend.servers import Authorities
from nodegate.haproxy.config.firewall import history, rules, tokens
from nodegate.haproxy.config.firewall.cache import keep_lines
from nodegate.haproxy.config.firewall.shedding import shedding_lines
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import cond, if_found, set_var, unless_found
from nodegate.haproxy.config.language.syntax import Backend, Words, literal, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.paths import METHODS, SILENT, Paths, map_reference
from nodegate.haproxy.config.providers import quotas
from nodegate.haproxy.config.relay.headers import SERVER

SAFE_METHODS = ("GET", "HEAD", "OPTIONS")
RETRY_ON = ("conn-failure", "empty-response", "junk-response", "502", "503")
"""Only what says that no node has worked on the request to its end: it was not taken, or the connection was lost. Never a
time-out, a node's own 504 among them: a call that is too heavy must not be given to one node after the other. Never 500:
nodes answer so to bad parameters. A plain read that waits long moves once, by `_moving_lines`."""

LOOK_AFTER = "2s"
"""Each request is looked at only once. A node that hangs is suspected within a second, or two where there are 1,000 nodes
(`nodegate.gateway.daemon.hanging`), and named in the map from then on."""

SLOW_READ = "1500ms"
"""When a plain read has waited unusually long. No node is known to hang sooner (`nodegate.gateway.daemon.hanging`), so that a call
that stops nodes is moved by this alone, and reaches two of them at most."""

_MEMBER = re.compile(r"[A-Za-z0-9_]+")


def authorities(settings: Settings, pool: str, paths: Paths) -> Authorities | None:
    """Whose signature the nodes of `pool` need, None when nobody's is known at all."""
    own = settings.pool(pool).tls_ca
    path = own or paths.ca_bundle
    return None if path is None else Authorities(file=str(path), private=own is not None)


def pool_backend(gateway: Gateway, name: str, lane: str) -> Backend:
    """The backend of a pool's lane."""
    pool, policy, traffic = gateway.pool(name), gateway.guarded.of(name), gateway.traffic_of(name)
    options, guarded, named = gateway.settings.gateway, gateway.guarded, name in gateway.named
    trust, header = authorities(gateway.settings, name, gateway.paths), options.node_header
    shown = alias_sample(name) if options.node_alias else gateway.node if named else "srv_name"
    shape = guarded.lanes(name).get(lane)
    affine, once = has_affinity(gateway.settings.pool(name), traffic), shape is not None and shape.once
    repeatable = _repeatable(name, traffic) if policy is None else rules.repeatable(lane)
    if once and traffic.metered:
        repeatable = ()
    queue_timeout = (shape and shape.queue_timeout) or pool.queue_timeout
    sheds = policy is not None and lane not in {HISTORY_LANE, UPGRADE_LANE}
    lines = (
        *_moving_lines(pool, traffic, repeatable, reads=policy is not None and lane == MAIN_LANE),
        *keep_lines(gateway, name, lane, affine=affine),
        *_balance(gateway, name, lane, affinity=affine),
        words("option", "allbackups"),  # HAProxy would take only the first node of a tier on standby
        words("timeout", "connect", milliseconds(pool.connect_timeout)),
        words("timeout", "check", milliseconds(pool.connect_timeout)),
        # Then 504; a policy has a time for each method.
        words("timeout", "server", milliseconds(pool.server_timeout)),
        words("timeout", "queue", milliseconds(queue_timeout)),
        words("timeout", "tunnel", milliseconds(pool.tunnel_timeout)),
        _connections(shape),
        words("retries", pool.retries),
        _retry_on(traffic, once=once),
        *(_method_lines(traffic) if policy is None and name not in gateway.method_keys else ()),
        *rules.lane_lines(policy, lane),
        *_second_tries(repeatable),
        *(quotas.pool_lines() if traffic.metered else ()),
        # For gRPC the service asks again.
        *(() if traffic.grpc else history.retry_lines(gateway, name, lane)),
        *error_responses.http_errors(
            error_responses.style_of(traffic),
            pool=f"{name}, nodes with {PAST[lane]}" if lane in PAST else name,
            policy=policy.name if policy is not None else "",
        ),
        # A server added at run time may only name authorities that were loaded at the start.
        *([words("default-server", "ca-file", trust.file)] if trust else []),
        # The servers say so themselves. This makes a pool whose kind changes a new configuration.
        *([words("default-server", "proto", "h2")] if traffic.http2 else []),
        *(rules.private_headers(forwarded=gateway.services is not None) if policy is None else ()),
        *([] if pool.websocket else [_no_websocket(traffic)]),
        *_request_id(options, lane),
        *_forwarding(gateway, pool, traffic),
        _no_own_cookies(),
        *_upstream(pool, traffic),
        *(_own_names() if named else ()),
        *([words("http-send-name-header", SERVER)] if traffic.tells_server else []),
        *tokens.server_lines(lane),
        *ahead_lines(guarded, name),
        # How long a node keeps its connection says nothing of ours: IRI promises 500 s.
        words("http-response", "del-header", "Keep-Alive"),
        *([words("http-response", "set-header", header, f"%[{shown}]")] if header else []),
        # Last, because most requests skip the rules after its first.
        *(shedding_lines(error_responses.style_of(traffic), name, queue_timeout) if sheds else ()),
    )
    # HAProxy warns of a rule that stands after a `use-server`.
    ordered = sorted(lines, key=lambda line: line[0] == "use-server")
    return Backend(name=backend_name(name, lane), lines=tuple(ordered))


def _balance(gateway: Gateway, name: str, lane: str, *, affinity: bool) -> tuple[Words, ...]:
    """How a node is picked. Servers come and go at run time, which only a consistent hash allows."""
    if affinity:
        who = gateway.who if gateway.policies else gateway.client
        return affinity_lines(who, name, lane, gateway.guarded.lanes(name).get(lane))
    balance = gateway.pool(name).balance
    return (
        words("balance", balance),
        *([words("hash-type", "consistent")] if balance == "source" else []),
    )


def _connections(shape: LaneShape | None) -> Words:
    """Whether connections to nodes are used again. One that a node closes in the moment in which a request comes
    costs a second try, or the answer where there can be none."""
    if shape is not None and shape.once:
        return words("option", "http-server-close")
    return words("http-reuse", "always")


def _retry_on(traffic: Traffic, *, once: bool) -> Words:
    """What must come `once` is sent to another node only if its first one did not get it."""
    if not traffic.metered:
        return words("retry-on", *RETRY_ON)
    return words("retry-on", *(RETRY_ON[:1] if once else RETRY_ON), quotas.REFUSED)


def _method_lines(traffic: Traffic) -> tuple[Words, ...]:
    """Find out the method where it is in the body, and no rule of the frontend has done so."""
    if traffic.method_key is None:
        return ()
    return (
        words("option", "http-buffer-request"),
        set_var(Var.METHOD, f"req.body,json_query('$.{traffic.method_key}')"),
    )


def _repeatable(name: str, traffic: Traffic) -> tuple[Words, ...]:
    """The conditions of which one says that a request may be sent twice.

    A JSON-RPC batch has no one method, so it counts as not idempotent.
    """
    safe = cond("method", *SAFE_METHODS)
    if traffic.method_key is None:
        return (safe,)
    if _MEMBER.fullmatch(traffic.method_key) is None:
        raise Unsafe(f"pool {name}: {traffic.method_key!r} is not a JSON member that HAProxy can look up")
    return (
        safe,
        cond(f"str({name}/),concat(,{Var.METHOD}),map_str({map_reference(METHODS)})", "-m", "found"),
    )


def _second_tries(repeatable: tuple[Words, ...]) -> tuple[Words, ...]:
    """Send again only what may be sent twice. A refused connection is always tried elsewhere: nothing was sent."""
    if not repeatable:
        return ()
    either = [word for condition in repeatable for word in ("or", *condition)][1:]
    return (words("http-request", "disable-l7-retry", "unless", *either),)


def _moving_lines(
    pool: PoolSettings, traffic: Traffic, repeatable: tuple[Words, ...], *, reads: bool
) -> tuple[Words, ...]:
    """Give requests that wait too long to another node, where one of `repeatable` says that they may be sent twice: HAProxy looks
    at each one once, and closes its connection to the node, which is a reason to try another one.

    Plain `reads` leave any node that lets them wait, while others have room. The rest may be heavy, and leaves only nodes that
    hang. HAProxy 2 moves those as soon as that is known, by the end of their stream (`streams`); later ones would close the
    client's connection then.

    These lines come first: HAProxy warns of rules for TCP behind those for HTTP.
    """
    # Closing a connection of HTTP/2 would end the other requests on it, too.
    if not repeatable or pool.retries == 0 or traffic.http2:
        return ()
    room = (*cond("nbsrv", "gt", 1), *cond("be_conn_free", "gt", 0), *unless_found(Var.AHEAD))
    hangs = cond(f"srv_name,map_str({map_reference(SILENT)})", "-m", "found")
    moved = if_found(Var.MOVED)
    move = words(
        "tcp-response", "content", f"set-var({Var.MOVED})", "int(1)", "if", *(room if reads else hangs)
    )
    lines = (
        words("tcp-response", "inspect-delay", SLOW_READ if reads else LOOK_AFTER),
        words("tcp-response", "content", "accept", "if", *cond("status", "-m", "found"), "or", *moved),
        *((*move, *each) for each in repeatable),
        words("tcp-response", "content", "close", "if", *moved),
    )
    return lines if reads else (words(".if", "version_atleast(3.0)"), *lines, words(".endif"))


def _no_websocket(traffic: Traffic) -> Words:
    body = error_responses.body(error_responses.style_of(traffic), 403, "this pool takes no WebSocket")
    return words(
        "http-request", "return", "status", 403, "content-type", "application/json", "string", body,
        "if", *cond("req.hdr(upgrade)", "-m", "found"),
    )  # fmt: skip


def _no_own_cookies() -> Words:
    """No node sets a cookie of nodegate's own pages. A browser ignores an empty Set-Cookie, and takes what stands behind a first
    `=` for a name."""
    return words("http-response", "replace-header", "Set-Cookie", f"^[[:space:]=]*{COOKIES}.*", "%[str()]")


def _upstream(pool: PoolSettings, traffic: Traffic) -> tuple[Words, ...]:
    """Put the nodes' own path before what the client asked for, without a slash after a bare root. Where the method is
    in the body there is one path only, which clients may write as they know it from a node."""
    lines: list[Words] = []
    path = pool.upstream_path or traffic.upstream_path
    known = (path, traffic.api_path, traffic.socket_path) if traffic.method_key is not None else ()
    if same := [each + slash for each in dict.fromkeys(known) if each for slash in ("", "/")]:
        lines.append(
            words(
                "http-request", "set-path", "/", "if", *cond("path", "-m", "len", "2:"), *cond("path", *same)
            )
        )
    if path:
        base = literal(path)
        lines.append(words("http-request", "set-path", f"{base}%[path]", "unless", *cond("path", "/")))
        lines.append(words("http-request", "set-path", base, "if", *cond("path", "/")))
    if traffic.api_path and path.endswith(traffic.api_path):
        socket = literal(path.removesuffix(traffic.api_path) + traffic.socket_path)
        lines.append(
            words("http-request", "set-path", socket, "if", *cond("req.hdr(upgrade)", "-m", "found"))
        )
    if pool.upstream_host:
        lines.append(words("http-request", "set-header", "Host", literal(pool.upstream_host)))
    return tuple(lines)


def _own_names() -> tuple[Words, ...]:
    """Send each node the name of its server as Host header, whoever it is and however often another one is tried.
    HAProxy refuses to from 3.3 on: there nodes get the client's own."""
    return (
        words(".if", "!version_atleast(3.3)"),
        # Where the request's target has a host, that one counts.
        words("http-request", "set-uri", "%[pathq]", "if", *cond("url_beg", "-i", "http")),
        words("http-send-name-header", "Host"),
        words(".endif"),
    )


def _tells_host(pool: PoolSettings, traffic: Traffic) -> bool:
    """Whether nodes are told the Host header that their request came with. Services of any kind may write it into
    links; nodes with a method in the body have none, and each header costs."""
    return pool.upstream_host is not None or (not pool.preserve_host and traffic.method_key is None)


def _request_id(gateway: GatewaySettings, lane: str) -> tuple[Words, ...]:
    """The id that the frontend gives. Second tries in the history have their own frontend, and none."""
    header = gateway.request_id_header
    return (
        (words("http-request", "set-header", header, "%[unique-id]"),)
        if header and lane != HISTORY_LANE
        else ()
    )


def _forwarding(gateway: Gateway, pool: PoolSettings, traffic: Traffic) -> tuple[Words, ...]:
    """Who asked, and for which name. With routes of services the frontend has said so; of what trusted proxies have added to it some
    nodes get the client alone."""
    headers = {"X-Forwarded-For": f"%[var({gateway.client})]"}
    if gateway.services is not None:
        if not (traffic.counts_hops and gateway.trusted_proxies):
            return ()
    else:
        if _tells_host(pool, traffic):
            headers["X-Forwarded-Host"] = "%[req.hdr(host)]"
        if gateway.settings.gateway.tls_certificate:
            headers["X-Forwarded-Proto"] = "https"
    return tuple(words("http-request", "set-header", name, text) for name, text in headers.items())


def milliseconds(seconds: float) -> str:
    """Seconds as HAProxy reads them, at least a millisecond."""
    return f"{max(1, round(seconds * 1000))}ms"
