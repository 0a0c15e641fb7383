"""Builds HAProxy's configuration from the settings.

What the settings decide stands in tables and small functions here; `syntax` only writes it down.
"""

from __future__ import annotations

from nodegate.common.model.lanes import MAIN_LANE
from nodegate.common.settings import GatewaySettings
from nodegate.haproxy.config.backend import error_responses
from nodegate.haproxy.config.backend.backends import milliseconds, pool_backend
from nodegate.haproxy.config.firewall import cache, history, program, sharing
from nodegate.haproxy.config.firewall.counters import tables
from nodegate.haproxy.config.firewall.refusals import refusals
from nodegate.haproxy.config.frontend import acme, listeners, registration
from nodegate.haproxy.config.frontend.health import health_frontend
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.syntax import Config, Words, words
from nodegate.haproxy.config.pools import other_lanes
from nodegate.haproxy.config.providers import key_mask, quotas, rewriting
from nodegate.haproxy.config.relay import grpc, large_bodies, subscriptions
from nodegate.haproxy.config.service_routes import access, rules

HEADER_ROOM = 17_408
"""Bytes of a buffer that are not body: 16 KiB of request headers, and 1 KiB that rewriting needs."""

SMALLEST_BUFFER = 16_384
"""HAProxy's own default, in bytes: heads of answers have to fit, too."""

HOT_MEMORY = 8_388_608
"""Bytes that each thread keeps at hand for its buffers. HAProxy's own bound, 512 KiB, is ten of those that a policy
needs; past it they go back and forth between the threads."""

_ADMIN = ("mode", "600", "level", "admin", "expose-fd", "listeners")
"""Who may use the runtime socket, and for what: also to take the listeners over."""

HARD_STOP = "10m"
"""How long a worker that was replaced by a reload may go on with what it carries (long WebSockets)."""

KEEP_ALIVE = 60.0
"""Seconds an idle client connection is kept; also how long a replaced worker waits for idle clients."""


def build(gateway: Gateway) -> Config:
    """The configuration without servers.

    Raises Unsafe for a value that HAProxy could not take or would understand as something else.
    """
    settings, services, guarded = gateway.settings, gateway.services, gateway.guarded
    return Config(
        process=_process(gateway),
        defaults=(*_defaults(settings.gateway), *error_responses.default_errors(gateway.traffic.values())),
        peers=sharing.sections(guarded.sharing, gateway.paths.peers_socket) if gateway.policies else (),
        users=access.userlists(services) if services is not None else (),
        frontends=(
            listeners.clients(gateway),
            *([listeners.grpc_calls(gateway)] if gateway.grpc else []),
            *([listeners.calls(gateway)] if gateway.policies else []),
            *([listeners.history_reads(gateway)] if history.is_there(guarded) else []),
            *subscriptions.reads(gateway),
            rewriting.frontend(gateway),
            listeners.exporter(gateway),
            *health_frontend(settings.gateway, gateway.pools),
            *acme.listener(settings.gateway),
        ),
        backends=(
            *tables(gateway),
            *quotas.tables(gateway),
            *refusals(gateway),
            *grpc.backends(gateway),
            *cache.backends(gateway),
            *registration.backends(settings),
            *acme.backends(settings.gateway),
            *subscriptions.backends(gateway),
            *large_bodies.backends(gateway),
            *rewriting.backends(gateway),
            *(
                pool_backend(gateway, name, lane)
                for name in gateway.pools
                for lane in (MAIN_LANE, *other_lanes(guarded, name))
            ),
        ),
    )


def _process(gateway: Gateway) -> tuple[Words, ...]:
    settings, services = gateway.settings, gateway.services
    # What has no whole bodies to judge needs no room for them.
    buffers = [_buffer(gateway), rules.buffer(services, settings)]
    return (
        words("default-path", "config"),
        words("stats", "socket", gateway.paths.runtime_socket, *_ADMIN),
        words("stats", "timeout", "60s"),
        words("maxconn", settings.gateway.maxconn + listeners.RESERVED_CONNECTIONS),
        words("hard-stop-after", HARD_STOP),
        words("mworker-max-reloads", 20),
        words("tune.bufsize", max(buffers)),
        words("tune.memory.hot-size", HOT_MEMORY),
        # HAProxy would remember results of comparisons. To find one again takes longer than nearly all of them.
        words("tune.pattern.cache-size", 0),
        # Servers that are added together would be checked together for ever.
        words("spread-checks", 50),
        words("ssl-server-verify", "required"),
        words("ssl-default-bind-options", "ssl-min-ver", "TLSv1.2"),
        *program.BEFORE_LUA,
        # Always loaded, so that the first node with a key needs no reload.
        words("lua-load-per-thread", gateway.paths.directory / key_mask.file_name()),
        *program.process_lines(gateway),
        # After what policies say.
        *([words("tune.h2.fe.max-concurrent-streams", grpc.STREAMS)] if gateway.grpc else []),
        *(rules.process_lines(services, gateway.paths) if services is not None else ()),
    )


def _buffer(gateway: Gateway) -> int:
    """Bytes of a buffer: the largest request that any pool takes. With less than a policy's buffer, a body could be
    judged that is not whole. Larger ones cost CPU: HAProxy copies whole buffers of requests that it may repeat."""
    unguarded = 0 if gateway.everywhere else gateway.settings.gateway.max_body + HEADER_ROOM
    judged = {name for pool, name in gateway.guarded.names.items() if pool not in gateway.grpc}
    size = max(SMALLEST_BUFFER, unguarded, *(gateway.guarded.policies[name].buffer for name in judged))
    return -(-size // 1024) * 1024


def _defaults(gateway: GatewaySettings) -> tuple[Words, ...]:
    return (
        words("mode", "http"),
        words("timeout", "client", milliseconds(gateway.client_timeout)),
        words("timeout", "http-request", milliseconds(gateway.client_timeout)),
        words("timeout", "http-keep-alive", milliseconds(KEEP_ALIVE)),
        words("timeout", "client-fin", milliseconds(10.0)),
        words("timeout", "server-fin", milliseconds(10.0)),
        words("timeout", "connect", milliseconds(2.0)),
        words("timeout", "server", milliseconds(30.0)),
        # A reload must not cut an idle connection in the moment in which its client speaks again.
        words("option", "idle-close-on-response"),
        # Only clients, and nodes that speak nothing else, use HTTP/2 without TLS (`frontends.CLEAR_HTTP2`).
        words("option", "disable-h2-upgrade"),
        # Browsers and pools of connections open some that they never use: that is no bad request.
        words("option", "http-ignore-probes"),
        words("option", "dontlognull"),
        # Who left the queue needs no node any more.
        words("option", "abortonclose"),
        words("option", "redispatch", 1),
        words("http-reuse", "safe"),
    )
